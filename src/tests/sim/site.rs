//! Servers with the real limits, whose programs a test writes as a loop over virtual time.
//!
//! A [`World`](super::world::World) checks rules that hold for any application. But some defects
//! show only with large backlogs and a specific program, such as one that reads and sends in the
//! same thread. A `Site` runs such programs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::server::{Server, options};
use super::supervisor::Supervisor;
use crate::id::Pid;
use crate::message::Envelope;
use crate::server::conclusion::EndingConclusion;
use crate::service::watchdog::{ApplicationState, GiveUpCause, LAST_DECLINES_TIME};
use crate::tests::fixtures::{ms, process};
use crate::threads::shared::ServerOptions;
use crate::threads::stop::ending::Ending;
use crate::time::Time;
use crate::transport::memory::network::{NetworkRoute, SimulatedNetwork};

pub(super) const ONE: Pid = Pid::new(1);
pub(super) const TWO: Pid = Pid::new(2);
pub(super) const THREE: Pid = Pid::new(3);

/// The time from one step of the programs to the next.
pub(super) const STEP: Duration = ms(10);

pub(super) struct Site {
    pub(super) now: Time,
    pids: Vec<Pid>,
    adjust: fn(&mut ServerOptions),
    network: SimulatedNetwork,
    running: BTreeMap<Pid, Running>,
    /// The final report, error and warning of the last process of each server that has ended.
    conclusions: BTreeMap<Pid, EndingConclusion>,
    /// For each server whose stop as a service has given up, the cause that its watchdog named.
    pub(super) causes: BTreeMap<Pid, GiveUpCause>,
    processes: u64,
}

struct Running {
    server: Server,
    has_drained: bool,
    ending: Option<Ending>,
    supervisor: Option<Supervisor>,
}

impl Site {
    /// Starts the servers with the default options, and lets them connect.
    pub(super) fn new(servers: u32) -> Self {
        Self::with_options(servers, |_| {})
    }

    pub(super) fn with_options(servers: u32, adjust: fn(&mut ServerOptions)) -> Self {
        let mut site = Self {
            now: Time::START,
            pids: (1..=servers).map(Pid::new).collect(),
            adjust,
            network: SimulatedNetwork::new(0),
            running: BTreeMap::new(),
            conclusions: BTreeMap::new(),
            causes: BTreeMap::new(),
            processes: 0,
        };
        for pid in site.pids.clone() {
            site.start(pid);
        }
        site.run_for(ms(500), |_| {});
        site
    }

    pub(super) fn start(&mut self, pid: Pid) {
        self.processes += 1;
        let incarnation = process(self.processes);
        let mut options = ServerOptions { incarnation, ..options(pid, &self.pids) };
        (self.adjust)(&mut options);
        let server = Server::start(options, &mut self.network, self.now);
        self.running
            .insert(pid, Running { server, has_drained: false, ending: None, supervisor: None });
    }

    pub(super) fn runs(&self, pid: Pid) -> bool {
        self.running.contains_key(&pid)
    }

    fn running(&mut self, pid: Pid) -> &mut Running {
        self.running.get_mut(&pid).expect("the server runs")
    }

    pub(super) fn server(&mut self, pid: Pid) -> &mut Server {
        &mut self.running(pid).server
    }

    pub(super) fn kill(&mut self, pid: Pid) {
        self.running.remove(&pid).expect("the server runs").server.close(&mut self.network);
    }

    /// Lets nothing through from one server to another for this long.
    pub(super) fn cut(&mut self, from: Pid, to: Pid, time: Duration) {
        self.network.line(NetworkRoute { from, to }).faults.cut_until = self.now + time;
    }

    /// Holds back the frames from one server to another for this long, as a socket's buffer can.
    pub(super) fn stall(&mut self, from: Pid, to: Pid, time: Duration) {
        self.network.line(NetworkRoute { from, to }).faults.stalled_until = self.now + time;
    }

    /// Limits the line from one server to another to this many bytes per second.
    pub(super) fn throttle(&mut self, from: Pid, to: Pid, rate: u64) {
        self.network.line(NetworkRoute { from, to }).faults.rate = Some(rate);
    }

    pub(super) fn drain(&mut self, pid: Pid, timeout: Duration) {
        self.running(pid).has_drained = true;
        self.server(pid).drain(Some(timeout));
    }

    /// Begins the default stop of a service.
    pub(super) fn drain_as_service(&mut self, pid: Pid) {
        self.drain_as_service_with(pid, None);
    }

    /// Begins the stop of a service, which may have a fixed `stop_timeout`.
    pub(super) fn drain_as_service_with(&mut self, pid: Pid, stop_timeout: Option<Duration>) {
        let now = self.now;
        let running = self.running(pid);
        running.has_drained = true;
        running.server.drain(stop_timeout.map(|timeout| timeout + LAST_DECLINES_TIME));
        let requests = running.server.requests.clone();
        running.supervisor = Some(Supervisor::new(requests, stop_timeout, now));
    }

    pub(super) fn end(&mut self, pid: Pid, ending: Ending) {
        self.running(pid).ending = Some(ending);
        self.server(pid).end(ending);
    }

    /// Runs the servers and `programs` until the server `pid` has ended. Returns its final report,
    /// error and warning.
    pub(super) fn await_end(
        &mut self,
        pid: Pid,
        mut programs: impl FnMut(&mut Self),
    ) -> EndingConclusion {
        let deadline = self.now + Duration::from_secs(600);
        while self.runs(pid) {
            assert!(self.now < deadline, "server {pid} does not end");
            self.run_for(STEP, &mut programs);
        }
        self.conclusions.remove(&pid).expect("the server was not killed")
    }

    /// Puts an envelope into the outbox. Returns `false` if `send` would block or fail.
    pub(super) fn send(&mut self, from: Pid, envelope: Envelope) -> bool {
        self.runs(from) && self.server(from).mailbox.outbox.try_send(envelope).is_ok()
    }

    /// Takes up to `most` envelopes out of the inbox, if the server runs.
    pub(super) fn read(&mut self, pid: Pid, most: usize) -> Vec<Envelope> {
        let inbox = self.running.get(&pid).map(|running| &running.server.mailbox.inbox);
        inbox.into_iter().flat_map(|inbox| inbox.try_iter().take(most)).collect()
    }

    /// Returns how many messages from one server to another were returned to their sender.
    pub(super) fn returned(&mut self, from: Pid, to: Pid) -> u64 {
        let now = self.now;
        self.server(from).stats_of(to, now).returned.total()
    }

    /// Runs the servers for `time`, and calls `programs` after each [`STEP`].
    pub(super) fn run_for(&mut self, time: Duration, mut programs: impl FnMut(&mut Self)) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            self.run_servers();
            programs(self);
        }
    }

    fn run_servers(&mut self) {
        let now = self.now;
        while self.network.deliver(now).is_some() {}
        for (pid, mut running) in std::mem::take(&mut self.running) {
            running.server.run_input(now);
            running.server.run_output(&mut self.network, |_| false, now);
            if running.server.is_gone {
                let Running { server, has_drained, ending, .. } = running;
                let ending = ending.unwrap_or(Ending::Shutdown);
                let conclusion = server.conclude(ending, has_drained, &mut self.network, now);
                self.conclusions.insert(pid, conclusion);
            } else {
                if let Some(cause) = running.supervise(now) {
                    self.causes.insert(pid, cause);
                }
                self.running.insert(pid, running);
            }
        }
    }
}

impl Running {
    /// Polls the supervisor, if the server is stopping as a service. Returns the cause if the
    /// watchdog gives up now.
    fn supervise(&mut self, now: Time) -> Option<GiveUpCause> {
        let unhandled = self.server.mailbox.inbox.len();
        let application = ApplicationState {
            unhandled,
            has_ended: self.ending.is_some(),
            ..ApplicationState::default()
        };
        let (cause, _) = self.supervisor.as_mut()?.poll(application, now)?;
        Some(cause)
    }
}

/// Returns a message of this many KiB, whose clones share their memory.
pub(super) fn kib(count: usize) -> Bytes {
    Bytes::from(vec![0; count << 10])
}
