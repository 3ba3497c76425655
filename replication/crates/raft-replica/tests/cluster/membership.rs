//! Servers join, leave and move.

use harness::Site;
use raft_cluster::ServerEntry;
use raft_replica::{ConditionKind, Config, Pid, ProposeError, StartError};
use serde_json::json;

use crate::support::{Cluster, Sum, config, wait_for_condition, wait_for_stop};

#[test]
fn servers_find_each_other_after_all_have_moved() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.start_all()[0].propose(&vec![1]).unwrap(), 1);
    let elsewhere = Site::empty();
    cluster.config = config(&elsewhere, 1..=3);
    assert_eq!(cluster.start_all()[1].propose(&vec![1]).unwrap(), 2);
}

#[test]
fn a_new_server_takes_the_url_of_a_former_one() {
    let site = Site::empty();
    let cluster = Cluster { config: config(&site, [1, 2, 4]), site };
    let mut servers = cluster.start_all();
    assert_eq!(servers[0].propose(&vec![5]).unwrap(), 5);
    drop(servers.pop());
    let url = |pid: u32| cluster.config.url(Pid::new(pid)).unwrap().to_owned();
    let builder = Config::builder().server(Pid::new(1), url(1)).server(Pid::new(2), url(2));
    let config = builder.server(Pid::new(3), url(4)).build().unwrap();
    let new = cluster.start_with(&config, 3).unwrap();
    servers[0].reconfigure(&config).unwrap();
    assert_eq!(new.propose(&vec![1]).unwrap(), 6);
}

#[test]
fn a_removed_server_can_be_added_again() {
    let cluster = Cluster::new(2);
    let [one, two] = [1, 2].map(|pid| cluster.start(pid).unwrap());
    assert_eq!(two.propose(&vec![1]).unwrap(), 1);
    one.reconfigure(&config(&cluster.site, [1])).unwrap();
    wait_for_stop(&two, "the server was removed");
    assert!(matches!(two.propose(&vec![1]), Err(ProposeError::Stopped)));
    drop(two);
    assert_eq!(one.propose(&vec![1]).unwrap(), 2, "server 1 continues without any peer");
    let two = cluster.start(2).unwrap();
    one.reconfigure(&cluster.config).unwrap();
    assert_eq!(two.propose(&vec![1]).unwrap(), 3);
}

#[test]
fn the_configuration_demotes_and_promotes() {
    let cluster = Cluster::new(2);
    let entry = |pid| ServerEntry::new(Pid::new(pid), cluster.config.url(Pid::new(pid)).unwrap());
    let with_learner = Config::builder().entry(entry(1).info(json!({"voter": false})));
    let no_voter = with_learner.clone().build().unwrap();
    assert!(matches!(cluster.start_with(&no_voter, 1), Err(StartError::NoVoters)));
    let servers = cluster.start_all();
    for (config, is_voter) in
        [(&with_learner.entry(entry(2)).build().unwrap(), false), (&cluster.config, true)]
    {
        servers[0].reconfigure(config).unwrap();
        servers[0].propose(&vec![1]).unwrap();
        assert_eq!(servers[0].status().members[0].voter, is_voter);
    }
}

#[test]
fn a_voter_field_that_is_no_boolean_is_refused_on_all_servers() {
    let cluster = Cluster::new(2);
    let entry = |pid| ServerEntry::new(Pid::new(pid), cluster.config.url(Pid::new(pid)).unwrap());
    let quoted = entry(2).info(json!({"voter": "false"}));
    let config = Config::builder().entry(entry(1)).entry(quoted).build().unwrap();
    assert!(matches!(cluster.start_with(&config, 1), Err(StartError::VoterField(_))));

    let one = cluster.start(1).unwrap();
    let error = one.reconfigure(&config).unwrap_err().to_string();
    assert!(error.contains("`voter` in the `info` of server 2"), "{error}");
}

#[test]
fn a_server_that_is_not_added_yet_does_not_blame_the_network() {
    let cluster = Cluster::new(2);
    let _one = cluster.start_with(&config(&cluster.site, 1..=1), 1).unwrap();
    let two = cluster.builder(2).join_only().start(Sum::default()).unwrap();
    wait_for_condition(&two, ConditionKind::Unreachable, &[Pid::new(1)]);
    let status = two.status();
    assert!(status.to_string().contains("accepts connections, but does not answer"), "{status}");
}
