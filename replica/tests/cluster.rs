//! Real servers with threads, sockets and disks work together. Everything else is shown in the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use raft_cluster::ServerEntry;
use raft_replica::prometheus::{self, prometheus_client};
use raft_replica::{
    Bytes, Config, Entry, Event, Pid, Problem, ProposeError, Replica, Snapshot, StartError,
    StateMachine,
};

/// Much longer than anything takes here.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, entry: &Entry) -> Bytes {
        self.0 += u64::from(entry.command[0]);
        self.0.to_string().into()
    }

    fn snapshot(&self) -> Snapshot {
        let sum = self.0;
        Snapshot::new(move |file| file.write_all(&sum.to_le_bytes()))
    }

    fn restore(&mut self, file: &mut dyn std::io::Read) -> std::io::Result<()> {
        let mut sum = [0; 8];
        file.read_exact(&mut sum)?;
        self.0 = u64::from_le_bytes(sum);
        Ok(())
    }
}

/// A cluster whose servers listen on sockets in a temporary folder.
struct Cluster {
    folder: tempfile::TempDir,
    config: Config,
}

impl Cluster {
    fn new(servers: u32) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path(), 1..=servers);
        Self { config, folder }
    }

    fn data(&self, pid: u32) -> impl AsRef<Path> {
        self.folder.path().join(pid.to_string())
    }

    fn start(&self, pid: u32) -> Result<Replica<Sum>, StartError> {
        self.start_with(&self.config, pid)
    }

    fn start_with(&self, config: &Config, pid: u32) -> Result<Replica<Sum>, StartError> {
        let builder = Replica::builder(config, Pid::new(pid), self.data(pid));
        builder.timeout(PATIENCE).start(Sum::default())
    }

    /// Gives all servers other addresses. Call this while none runs.
    fn move_all(&mut self) {
        let place = self.folder.path().join("moved");
        std::fs::create_dir(&place).unwrap();
        self.config = config(&place, self.config.pids().iter().map(|pid| pid.as_u32()));
    }

    fn start_all(&self) -> Vec<Replica<Sum>> {
        let pids = self.config.pids().iter().map(|pid| pid.as_u32());
        std::thread::scope(|scope| {
            let starts: Vec<_> =
                pids.map(|pid| scope.spawn(move || self.start(pid).unwrap())).collect();
            starts.into_iter().map(|start| start.join().unwrap()).collect()
        })
    }
}

fn config(folder: &Path, pids: impl IntoIterator<Item = u32>) -> Config {
    let add = |builder: raft_cluster::ConfigBuilder, pid: u32| {
        let url = format!("ipc://{}", folder.join(format!("{pid}.socket")).display());
        builder.server(Pid::new(pid), url)
    };
    pids.into_iter().fold(Config::builder(), add).build().unwrap()
}

#[test]
fn all_servers_agree_and_remember() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    for (server, sum) in servers.iter().zip(["1", "2", "3"]) {
        assert_eq!(server.propose(vec![1]).unwrap(), sum);
    }
    for server in &servers {
        assert_eq!(server.read(|state| state.0).unwrap(), 3);
    }
    drop(servers);
    let servers = cluster.start_all();
    assert_eq!(servers[0].propose(vec![1]).unwrap(), "4");
}

#[test]
fn servers_find_each_other_after_all_have_moved() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.start_all()[0].propose(vec![1]).unwrap(), "1");
    cluster.move_all();
    assert_eq!(cluster.start_all()[1].propose(vec![1]).unwrap(), "2");
}

#[test]
fn two_of_three_servers_continue() {
    let cluster = Cluster::new(3);
    let mut servers = cluster.start_all();
    servers[0].propose(vec![1]).unwrap();
    let leader = servers[0].status().leader.unwrap().as_u32();
    drop(servers.remove(leader as usize - 1));
    assert_eq!(servers[0].propose(vec![1]).unwrap(), "2");
    let returned = cluster.start(leader).unwrap();
    assert_eq!(returned.read(|state| state.0).unwrap(), 2);
}

#[test]
fn a_new_server_replaces_another_one() {
    let cluster = Cluster::new(3);
    let mut servers = cluster.start_all();
    assert_eq!(servers[0].propose(vec![5]).unwrap(), "5");
    drop(servers.pop());
    let config = config(cluster.folder.path(), [1, 2, 4]);
    let new = cluster.start_with(&config, 4).unwrap();
    servers[0].reconfigure(&config).unwrap();
    assert_eq!(new.propose(vec![1]).unwrap(), "6");
    let removed = cluster.start(3).unwrap();
    let end = std::iter::repeat_with(|| removed.events().recv_timeout(PATIENCE));
    assert_eq!(end.filter_map(Result::err).next(), Some(RecvTimeoutError::Disconnected));
    let status = removed.status().to_string();
    assert!(status.contains("stopped: the server was removed"), "{status}");
    let error = format!("{:?}", removed.propose(vec![1]).unwrap_err());
    assert!(error.contains("the server has stopped"), "{error}");
}

#[test]
fn a_new_server_takes_the_url_of_a_former_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster { config: config(folder.path(), [1, 2, 4]), folder };
    let mut servers = cluster.start_all();
    assert_eq!(servers[0].propose(vec![5]).unwrap(), "5");
    drop(servers.pop());
    let url = |pid: u32| cluster.config.url(Pid::new(pid)).unwrap().to_owned();
    let builder = Config::builder().server(Pid::new(1), url(1)).server(Pid::new(2), url(2));
    let config = builder.server(Pid::new(3), url(4)).build().unwrap();
    let new = cluster.start_with(&config, 3).unwrap();
    servers[0].reconfigure(&config).unwrap();
    assert_eq!(new.propose(vec![1]).unwrap(), "6");
}

#[test]
fn the_state_of_a_lost_cluster_can_be_read() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    assert_eq!(server.propose(vec![7]).unwrap(), "7");
    drop(server);
    let salvaged = raft_replica::salvage(Pid::new(1), cluster.data(1), Sum::default()).unwrap();
    assert_eq!(salvaged.machine.0, 7);
    assert!(raft_replica::salvage(Pid::new(1), cluster.data(2), Sum::default()).is_err());
}

#[test]
fn a_server_with_another_state_is_reported() {
    let cluster = Cluster::new(2);
    let start = |pid: u32| {
        let state = Sum(pid.into());
        Replica::start(&cluster.config, Pid::new(pid), cluster.data(pid), state).unwrap()
    };
    let (one, _two) = std::thread::scope(|scope| {
        let two = scope.spawn(|| start(2));
        (start(1), two.join().unwrap())
    });
    one.propose(vec![1]).unwrap();
    let is_two = |event| matches!(event, Event::Difference { server, .. } if server == Pid::new(2));
    while !is_two(one.events().recv_timeout(PATIENCE).unwrap()) {}
    assert_eq!(one.status().differing, [Pid::new(2)]);
}

/// Returns the names of the metrics in a text. A histogram has three series with one name.
fn metrics(text: &str) -> BTreeSet<&str> {
    let starts = text.match_indices("raft_replica_").map(|(start, _)| &text[start..]);
    let is_part = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let names = starts.map(|text| text.split(|letter| !is_part(letter)).next().unwrap());
    let series = ["_bucket", "_sum", "_count"];
    names.map(|name| series.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)).collect()
}

#[test]
fn the_metrics_are_documented_and_on_the_dashboard() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    server.propose(vec![1]).unwrap();
    let mut registry = prometheus_client::registry::Registry::default();
    prometheus::register(&mut registry, &server);
    let mut exported = String::new();
    prometheus_client::encoding::prometheus_text::encode(&mut exported, &registry).unwrap();
    for line in [
        "raft_replica_role{role=\"leader\"} 1",
        "raft_replica_problem 0",
        "raft_replica_response_seconds_count 1",
        "raft_cluster_server_info{pid=\"1\"",
    ] {
        assert!(exported.contains(line), "{line} is missing: {exported}");
    }
    assert!(!exported.contains("raft_replica_sync_seconds_count 0"), "{exported}");
    assert!(!exported.contains("raft_replica_disk_bytes{content=\"log\"} 0"), "{exported}");
    let documentation = include_str!("../../docs/operating-a-replica.md");
    assert_eq!(metrics(documentation), metrics(&exported));
    assert_eq!(metrics(include_str!("../../docs/grafana.json")), metrics(&exported));
}

#[test]
fn a_folder_of_another_cluster_is_recognized() {
    let (one, other) = (Cluster::new(3), Cluster::new(3));
    one.start_all()[0].propose(vec![1]).unwrap();
    let mut servers = other.start_all();
    servers[1].propose(vec![2]).unwrap();
    drop(servers.remove(0));
    let mixed = Replica::start(&other.config, Pid::new(1), one.data(1), Sum::default()).unwrap();
    assert!(matches!(mixed.propose(vec![1]), Err(ProposeError::Stopped)));
    assert!(
        mixed.status().to_string().contains("belongs to another cluster"),
        "{}",
        mixed.status()
    );
    assert_eq!(servers[0].propose(vec![2]).unwrap(), "4", "the other servers are not disturbed");
}

#[test]
fn wrong_use_has_clear_errors() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    let in_use = format!("{:?}", cluster.start(1).unwrap_err());
    assert!(in_use.contains("another process uses the data folder"), "{in_use}");
    let too_large = format!("{:?}", server.propose(vec![0; 9 << 20]).unwrap_err());
    assert!(too_large.contains("the limit is 8388608"), "{too_large}");
    let renamed = Config::builder().cluster("other").server(Pid::new(1), "127.0.0.1:4001");
    let renamed = server.reconfigure(&renamed.build().unwrap()).unwrap_err().to_string();
    assert!(renamed.contains("another cluster name"), "{renamed}");
    drop(server);
    let not_listed = format!("{:?}", cluster.start(9).unwrap_err());
    assert!(not_listed.contains('9') && !cluster.data(9).as_ref().exists(), "{not_listed}");
    let other = Replica::start(&Config::local(3), Pid::new(2), cluster.data(1), Sum::default());
    let other = format!("{:?}", other.unwrap_err());
    assert!(other.contains("belongs to server 1, not to server 2"), "{other}");
}

#[test]
fn events_end_when_a_server_stops_by_itself() {
    let cluster = Cluster::new(1);
    let replica = cluster.start(1).unwrap();
    // `Sum` expects a number.
    assert!(matches!(replica.propose(Vec::new()), Err(ProposeError::Stopped)));
    replica.events().iter().for_each(drop);
    let reason = "the state machine has panicked at entry 2";
    assert!(replica.status().to_string().contains(reason), "{}", replica.status());
    assert!(replica.shutdown().failure.unwrap().contains(reason));
}

fn contents(folder: impl AsRef<Path>) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn a_refused_folder_is_not_changed() {
    let cluster = Cluster::new(1);
    let start = |name: &str| {
        let url = cluster.config.url(Pid::new(1)).unwrap();
        let config = Config::builder().cluster(name).server(Pid::new(1), url).build().unwrap();
        cluster.start_with(&config, 1)
    };
    let assert_refused = |name: &str, reason: &str| {
        let before = contents(cluster.data(1));
        let error = format!("{:?}", start(name).unwrap_err());
        assert!(error.contains(reason), "{error}");
        assert!(contents(cluster.data(1)) == before);
    };
    start("orders").unwrap().propose(vec![1]).unwrap();
    assert_refused("locks", r#"belongs to the cluster "orders", not to "locks""#);
    std::fs::write(cluster.data(1).as_ref().join("00000001.log"), "rubbish").unwrap();
    assert_refused("orders", "00000001.log is damaged");
}

#[test]
fn a_server_that_listens_elsewhere_connects_with_new_members() {
    let cluster = Cluster::new(2);
    let port = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
    let first = || {
        let entry = ServerEntry::new(Pid::new(1), format!("127.0.0.1:{port}"));
        Config::builder().entry(entry.listen(format!("0.0.0.0:{port}")))
    };
    let one = cluster.start_with(&first().build().unwrap(), 1).unwrap();
    let both =
        first().server(Pid::new(2), cluster.config.url(Pid::new(2)).unwrap()).build().unwrap();
    let two = cluster.start_with(&both, 2).unwrap();
    one.reconfigure(&both).unwrap();
    assert_eq!(two.propose(vec![1]).unwrap(), "1");
}

#[test]
fn shutdown_does_not_wait_for_a_blocked_state_machine() {
    let cluster = Cluster::new(1);
    let replica = cluster.start(1).unwrap();
    replica.propose(vec![1]).unwrap();
    let shut_down = || {
        let pending = replica.submit(vec![1]).unwrap();
        while replica.status().problem != Some(Problem::StateMachineStalled) {
            std::thread::yield_now();
        }
        (replica.shutdown(), pending.wait(PATIENCE))
    };
    // The closure blocks `apply`.
    let (report, response) =
        replica.read_local(|_| std::thread::scope(|scope| scope.spawn(shut_down).join().unwrap()));
    assert!(report.failure.unwrap().contains("apply-1"));
    assert!(matches!(response, Err(ProposeError::Stopped)));
}

#[test]
#[should_panic = "must not call its replica"]
fn a_read_closure_cannot_shut_its_replica_down() {
    let cluster = Cluster::new(1);
    let replica = cluster.start(1).unwrap();
    replica.read_local(|_| replica.shutdown());
}
