//! Commands and reads, across restarts and leaders.

use raft_replica::{Config, Pid, Replica};

use crate::harness::{Cluster, Sum};

#[test]
fn all_servers_agree_and_remember() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    for (server, sum) in servers.iter().zip(1..) {
        assert_eq!(server.propose(vec![1]).unwrap(), sum);
    }
    for server in &servers {
        assert_eq!(server.read(|state| state.0).unwrap(), 3);
    }
    drop(servers);
    let servers = cluster.start_all();
    assert_eq!(servers[0].propose(vec![1]).unwrap(), 4);
}

#[test]
fn two_of_three_servers_continue() {
    let cluster = Cluster::new(3);
    let mut servers = cluster.start_all();
    servers[0].propose(vec![1]).unwrap();
    let leader = servers[0].status().leader.unwrap().as_u32();
    drop(servers.remove(leader as usize - 1));
    assert_eq!(servers[0].propose(vec![1]).unwrap(), 2);
    let returned = cluster.start(leader).unwrap();
    assert_eq!(returned.read(|state| state.0).unwrap(), 2);
}

#[test]
fn wrong_use_has_clear_errors() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    let in_use = format!("{:?}", cluster.start(1).unwrap_err());
    assert!(in_use.contains("another process uses the data directory"), "{in_use}");
    let too_large = format!("{:?}", server.propose(vec![0; 9 << 20]).unwrap_err());
    assert!(too_large.contains("the limit is 8388608"), "{too_large}");
    let renamed = Config::builder().cluster("other").server(Pid::new(1), "127.0.0.1:4001");
    let renamed = server.reconfigure(&renamed.build().unwrap()).unwrap_err().to_string();
    assert!(renamed.contains("another cluster name"), "{renamed}");
    drop(server);
    let not_listed = format!("{:?}", cluster.start(9).unwrap_err());
    assert!(not_listed.contains('9') && !cluster.data(9).exists(), "{not_listed}");
    let other = Replica::start(&Config::local(3), Pid::new(2), cluster.data(1), Sum::default());
    let other = format!("{:?}", other.unwrap_err());
    assert!(other.contains("belongs to server 1, not to server 2"), "{other}");
}
