//! A running cluster, and the actions of its operator.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use crossbeam_channel::tick;
use harness::{Process, Signal, poll};
use serde_json::Value;

use super::hosts::Hosts;
use super::server::Server;
use super::steps::Step;
use super::traffic::Traffic;

/// How many messages each server sends between two steps, at least.
const MESSAGES_BETWEEN_STEPS: usize = 20;

/// How often each server sends a message while the test waits. This only limits the load.
const SEND_INTERVAL: Duration = Duration::from_millis(20);

const RELOADED: &str = "has read its configuration again: ";
const NOT_RELOADED: &str = "; nothing was changed";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reload {
    Sighup,
    WatchConfig,
}

/// Servers that keep sending messages whenever the test [waits](Self::wait_for).
pub(super) struct Cluster {
    /// The servers that run. They are dropped before their files.
    servers: BTreeMap<u32, Server>,
    reload: Reload,
    pub(super) hosts: Hosts,
    pub(super) traffic: Traffic,
}

impl Cluster {
    /// Starts the servers 1 to 3, and waits until they exchange messages.
    pub(super) fn start(transport: Transport, reload: Reload) -> Self {
        let hosts = Hosts::new(transport);
        let mut cluster =
            Self { servers: BTreeMap::new(), reload, hosts, traffic: Traffic::default() };
        cluster.traffic.promise_delivery_to(&[1, 2, 3]);
        cluster.start_all_servers();
        cluster.exchange_messages(&[1, 2, 3]);
        cluster
    }

    #[track_caller]
    pub(super) fn server(&mut self, pid: u32) -> &mut Server {
        self.servers.get_mut(&pid).unwrap_or_else(|| panic!("server {pid} does not run"))
    }

    pub(super) fn start_server(&mut self, pid: u32) {
        assert!(!self.servers.contains_key(&pid), "server {pid} still runs");
        self.servers.insert(pid, Server::start(&self.hosts, pid, self.reload));
    }

    pub(super) fn start_all_servers(&mut self) {
        for pid in [1, 2, 3] {
            self.start_server(pid);
        }
    }

    /// Stops a server, and checks that its peers have acknowledged all its messages.
    pub(super) fn stop_server(&mut self, pid: u32) {
        let counts = self.terminate(pid);
        assert!(counts.ends_with(" 0 undelivered"), "{counts}");
    }

    pub(super) fn stop_all_servers(&mut self) {
        for pid in self.running() {
            self.stop_server(pid);
        }
    }

    /// Runs the command of a step in a shell, and returns its standard output.
    pub(super) fn run(&mut self, step: &Step) -> String {
        if let Some(pid) = step.host() {
            self.hosts.log_in(pid);
        }
        let mut shell = Process::spawn(&mut self.hosts.shell(step.command()));
        self.wait_for(step.command(), |_| shell.exit_status());
        let finished = shell.finish();
        assert_eq!(finished.code, Some(0), "{step:?}: {finished:#?}");
        finished.stdout.join("\n")
    }

    /// Edits the list of servers in every configuration file. A human is slower than
    /// `--watch-config`, so this returns only once the servers that watch have noticed the edit.
    pub(super) fn edit_entries(&mut self, edit: impl FnOnce(&mut Vec<Value>)) {
        self.hosts.edit_entries(edit);
        if self.reload == Reload::WatchConfig {
            let has_noticed =
                |server: &Server| server.has_printed(RELOADED) || server.has_printed(NOT_RELOADED);
            self.wait_until("the servers to notice the edit", |cluster| {
                cluster.servers.values().all(has_noticed)
            });
        }
    }

    /// Makes these servers reload, unless they watch their files, and waits until each confirms it.
    pub(super) fn reload(&mut self, pids: &[u32], confirmation: &str) {
        for &pid in pids {
            if self.reload == Reload::Sighup {
                self.server(pid).process.signal(Signal::HUP);
            }
            let line = self.await_line(pid, RELOADED);
            assert_eq!(line, format!("server {pid} {RELOADED}{confirmation}"));
        }
    }

    /// Waits for a line of a server that contains this text, and takes it.
    pub(super) fn await_line(&mut self, pid: u32, text: &str) -> String {
        let what = format!("{text:?} from server {pid}");
        self.wait_for(&what, |cluster| cluster.server(pid).take_line(text))
    }

    pub(super) fn forget_lines(&mut self) {
        for server in self.servers.values_mut() {
            server.lines.clear();
        }
    }

    /// Lets all servers send more messages, and waits for those between the servers `connected`.
    pub(super) fn exchange_messages(&mut self, connected: &[u32]) {
        for _ in 0..MESSAGES_BETWEEN_STEPS {
            self.send();
        }
        self.await_delivery(connected);
    }

    /// Stops sending, and waits for the last messages. A server sends again after its restart.
    pub(super) fn stop_traffic(&mut self) {
        for server in self.servers.values_mut() {
            server.is_sending = false;
        }
        self.await_delivery(&self.running());
    }

    /// Checks that exactly these servers run and talk, and that no promise has been broken.
    pub(super) fn audit(mut self, pids: &[u32]) {
        assert_eq!(self.running(), pids);
        self.exchange_messages(pids);
        self.stop_traffic();
        // A repeated message could be anywhere in the rest of the output.
        for &pid in pids {
            self.terminate(pid);
        }
        self.traffic.audit();
    }

    pub(super) fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        self.wait_for(what, |cluster| holds(cluster).then_some(()));
    }

    /// Waits until `find` returns a value. Meanwhile, all servers send messages.
    fn wait_for<T: Debug>(
        &mut self,
        what: &str,
        mut find: impl FnMut(&mut Self) -> Option<T>,
    ) -> T {
        let ticks = tick(SEND_INTERVAL);
        self.send();
        let attempt = || {
            if ticks.try_recv().is_ok() {
                self.send();
            }
            self.read();
            find(self)
        };
        poll(what, attempt, Option::is_some).unwrap()
    }

    /// Ends a server with SIGTERM, while messages may be in flight. Returns its final counts.
    fn terminate(&mut self, pid: u32) -> String {
        // `node` does not send the lines that it reads after the signal. Its complaint about this
        // last line shows that it has read all the others.
        self.server(pid).is_sending = false;
        self.server(pid).process.write_line("@0 the last line");
        self.await_line(pid, "server 0 is not a peer");

        self.server(pid).process.signal(Signal::TERM);
        self.wait_for(&format!("the end of server {pid}"), |cluster| {
            cluster.server(pid).process.exit_status()
        });
        let server = self.servers.remove(&pid).unwrap();
        server.finish(&mut self.traffic)
    }

    fn await_delivery(&mut self, pids: &[u32]) {
        let mark = self.traffic.mark(pids);
        let what = format!("the messages between {pids:?}");
        self.wait_until(&what, |cluster| cluster.traffic.has_reached(&mark));
    }

    fn send(&mut self) {
        for server in self.servers.values() {
            server.send(&mut self.traffic);
        }
    }

    fn read(&mut self) {
        for server in self.servers.values_mut() {
            server.read(&mut self.traffic);
        }
    }

    fn running(&self) -> Vec<u32> {
        self.servers.keys().copied().collect()
    }
}
