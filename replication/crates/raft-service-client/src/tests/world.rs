//! A network, a service and clocks in virtual time. The service stores one counter, and each
//! command adds 1.

use std::cell::{RefCell, RefMut};
use std::collections::{HashMap, VecDeque};
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use serde_json::json;

use crate::RequestId;
use crate::caller::Caller;
use crate::encoding::encode;
use crate::error::Problem;
use crate::transport::{
    Attempt, FinishedLookup, LookupResult, Now, Reply, Request, Success, Timeouts, Timing,
    Transport,
};
use crate::url::Url;

pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3_600);
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster's time since 1970 when a test begins.
const START: Duration = Duration::from_secs(1_800_000_000);

/// How a server treats a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Behaviour {
    Works,
    /// Works, but needs this time for each request.
    Slow(Duration),
    /// Needs this time for a command, counted from its first attempt at any server. Other requests
    /// are fast.
    SlowCommands(Duration),
    /// Works, but needs this time to accept each connection.
    SlowToConnect(Duration),
    /// Begins to respond at once, and needs this time for the rest.
    SlowDownload(Duration),
    /// Receives this many bytes per second. The client cannot see the progress, because buffers
    /// take the whole body.
    SlowUpload(u32),
    /// Drops all packets.
    Unreachable,
    /// Refuses the connection.
    Down,
    /// Does not respond. It applies the command when it [thaws](State::thaw).
    Frozen,
    /// Applies the command, and closes the connection.
    DropsResponse,
    /// Responds with 503 without proposing the command.
    Busy,
    /// Responds with 503. It applies the command when it [thaws](State::thaw).
    CutOff,
    /// Responds with 401.
    RejectsToken,
    /// Applies the command, and responds with 500.
    LosesResponse,
    /// Responds with 503 to long polls only.
    RejectsLongPolls,
}

#[derive(Clone)]
pub struct World(Rc<RefCell<State>>);

pub struct State {
    pub now: Duration,
    /// The client's time of day when `now` was zero.
    pub client_start: SystemTime,
    /// The cluster's time since 1970 when `now` was zero.
    pub cluster_start: Duration,
    pub servers: Vec<Behaviour>,
    /// Overrides the behaviour for the next attempts, other than requests for ids.
    pub script: VecDeque<Behaviour>,
    /// When all servers begin to work.
    pub repair_at: Duration,
    /// When another client adds 1 to the counter.
    pub changes: VecDeque<Duration>,
    pub leader_url: Option<String>,
    pub counter: u64,
    /// The server of each attempt, other than requests for ids.
    pub attempts: Vec<usize>,
    pub id_requests: usize,
    /// The servers of each host name.
    pub names: HashMap<&'static str, Vec<usize>>,
    pub lookup_time: Duration,
    pub can_start_threads: bool,
    pub lookup_count: usize,
    /// The lookups in the background, and when each one finishes.
    lookups: Vec<(Duration, FinishedLookup)>,
    first_attempts: HashMap<RequestId, Duration>,
    responses: HashMap<RequestId, u64>,
    delayed: Vec<RequestId>,
}

/// How long the phases of an attempt take.
#[derive(Default)]
struct Delays {
    connect: Duration,
    response: Duration,
    download: Duration,
}

impl World {
    pub fn new(servers: &[Behaviour]) -> Self {
        Self(Rc::new(RefCell::new(State {
            now: Duration::ZERO,
            client_start: SystemTime::UNIX_EPOCH + START,
            cluster_start: START,
            servers: servers.to_vec(),
            script: VecDeque::new(),
            repair_at: Duration::MAX,
            changes: VecDeque::new(),
            leader_url: None,
            counter: 0,
            attempts: Vec::new(),
            id_requests: 0,
            names: HashMap::new(),
            lookup_time: MILLISECOND,
            can_start_threads: true,
            lookup_count: 0,
            lookups: Vec::new(),
            first_attempts: HashMap::new(),
            responses: HashMap::new(),
            delayed: Vec::new(),
        })))
    }

    pub fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    /// Returns a client with the urls of all servers. Server 2, for example, is at
    /// `http://10.0.0.2`.
    pub fn client(&self, timeout: Duration) -> Caller<Self> {
        let servers = 0..self.state().servers.len();
        self.client_of(servers.map(|server| address_of(server).ip()), timeout)
    }

    pub fn client_of(
        &self,
        hosts: impl IntoIterator<Item: Display>,
        timeout: Duration,
    ) -> Caller<Self> {
        let urls = hosts.into_iter().map(|host| Url::parse(&format!("http://{host}")).unwrap());
        Caller::new(self.clone(), urls.collect(), timeout)
    }

    /// Returns how long an action takes.
    pub fn time<T>(&self, action: impl FnOnce() -> T) -> Duration {
        let started = self.state().now;
        action();
        self.state().now - started
    }
}

impl Transport for World {
    fn send(
        &self,
        _: &Url,
        address: SocketAddr,
        request: &Request<'_>,
        timeouts: Timeouts,
    ) -> Attempt {
        let mut state = self.state();
        let started = state.now;
        let behaviour = state.begin_attempt(server_at(address), request);
        let delays = state.delays(behaviour, request);

        let connect_timeout = timeouts.connect.min(timeouts.total);
        if delays.connect > connect_timeout {
            state.advance(connect_timeout);
            let reply = Reply::NotSent("timeout".to_owned());
            return Attempt { reply, timing: Timing::ConnectTimedOut };
        }
        let response_time = delays.connect + delays.response;
        let response_timeout = timeouts.total.min(delays.connect + timeouts.response);
        if response_time > response_timeout {
            return state.time_out(request, response_timeout);
        }
        if response_time + delays.download > timeouts.total {
            return state.time_out(request, timeouts.total);
        }

        state.advance(response_time);
        let reply = state.reply(behaviour, request);
        let timing = match reply {
            Reply::Success(_) | Reply::Problem(_) => Timing::Responded(state.now - started),
            Reply::NotSent(_) | Reply::Untrusted(_) | Reply::Lost(_) => Timing::Failed,
        };
        state.advance(delays.download);
        Attempt { reply, timing }
    }

    fn look_up(&self, url: &Url) -> LookupResult {
        let mut state = self.state();
        let lookup_time = state.lookup_time;
        state.advance(lookup_time);
        state.resolve(url)
    }

    fn start_lookup(&self, index: usize, url: &Url) -> io::Result<()> {
        let mut state = self.state();
        if !state.can_start_threads {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let end = state.now + state.lookup_time;
        let result = state.resolve(url);
        state.lookups.push((end, FinishedLookup { url: index, result }));
        Ok(())
    }

    fn take_finished_lookups(&self) -> Vec<FinishedLookup> {
        let mut state = self.state();
        let lookups = std::mem::take(&mut state.lookups);
        let (finished, running) = lookups.into_iter().partition(|(end, _)| *end <= state.now);
        state.lookups = running;
        finished.into_iter().map(|(_, lookup)| lookup).collect()
    }

    fn await_lookup(&self, timeout: Duration) {
        let mut state = self.state();
        let waits = state.lookups.iter().map(|(end, _)| end.saturating_sub(state.now));
        let wait = waits.fold(timeout, Duration::min);
        state.advance(wait);
    }

    fn now(&self) -> Now {
        let state = self.state();
        Now { monotonic: state.now, wall: state.client_start + state.now }
    }

    fn sleep(&self, duration: Duration) {
        self.state().advance(duration);
    }
}

impl State {
    /// Applies the commands that frozen and cut-off servers held back.
    pub fn thaw(&mut self) {
        for id in std::mem::take(&mut self.delayed) {
            self.apply(id);
        }
    }

    pub fn advance(&mut self, duration: Duration) {
        self.now += duration;
        while self.changes.front().is_some_and(|time| *time <= self.now) {
            self.changes.pop_front();
            self.counter += 1;
        }
    }

    fn begin_attempt(&mut self, server: usize, request: &Request<'_>) -> Behaviour {
        let usual = if self.now < self.repair_at { self.servers[server] } else { Behaviour::Works };
        if let Request::NewId = request {
            self.id_requests += 1;
            return usual;
        }
        self.attempts.push(server);
        self.script.pop_front().unwrap_or(usual)
    }

    fn delays(&mut self, behaviour: Behaviour, request: &Request<'_>) -> Delays {
        let mut delays = Delays::default();
        match (behaviour, request) {
            (Behaviour::Unreachable, _) => delays.connect = HOUR,
            (Behaviour::SlowToConnect(time), _) => delays.connect = time,
            (Behaviour::Frozen, _) => delays.response = HOUR,
            (Behaviour::Slow(time), _) => delays.response = time,
            (Behaviour::SlowCommands(time), Request::Command { id, .. }) => {
                let first_attempt = *self.first_attempts.entry(*id).or_insert(self.now);
                delays.response = (first_attempt + time).saturating_sub(self.now);
            }
            (Behaviour::SlowUpload(rate), _) => {
                delays.response = SECOND * u32::try_from(request.body().len()).unwrap() / rate;
            }
            (Behaviour::SlowDownload(time), _) => delays.download = time,
            _ => {}
        }
        // A refused connection takes one round trip, as does a request.
        match behaviour {
            Behaviour::Down => delays.connect += MILLISECOND,
            _ => delays.response += MILLISECOND,
        }
        delays
    }

    fn time_out(&mut self, request: &Request<'_>, timeout: Duration) -> Attempt {
        self.delay(request);
        self.advance(timeout);
        Attempt { reply: Reply::Lost("timeout".to_owned()), timing: Timing::TimedOut }
    }

    fn resolve(&mut self, url: &Url) -> LookupResult {
        self.lookup_count += 1;
        let servers = self.names.get(url.host()).ok_or("unknown name")?;
        Ok(servers.iter().copied().map(address_of).collect())
    }

    fn reply(&mut self, behaviour: Behaviour, request: &Request<'_>) -> Reply {
        match behaviour {
            Behaviour::Down => Reply::NotSent("connection refused".to_owned()),
            Behaviour::DropsResponse => {
                self.serve(request);
                Reply::Lost("connection reset".to_owned())
            }
            Behaviour::Busy => problem(503, "busy", "no"),
            Behaviour::CutOff => {
                self.delay(request);
                problem(503, "timed_out", "unknown")
            }
            Behaviour::RejectsToken => problem(401, "unauthorized", "no"),
            Behaviour::LosesResponse => {
                self.serve(request);
                problem(500, "response_lost", "yes")
            }
            Behaviour::RejectsLongPolls if matches!(request, Request::LongPoll { .. }) => {
                problem(503, "busy", "no")
            }
            _ => self.serve(request),
        }
    }

    fn delay(&mut self, request: &Request<'_>) {
        if let Request::Command { id, .. } = request {
            self.delayed.push(*id);
        }
    }

    fn serve(&mut self, request: &Request<'_>) -> Reply {
        let cluster_time = self.cluster_start + self.now;
        let body = match *request {
            Request::NewId => {
                serde_json::to_vec(&RequestId::at(SystemTime::UNIX_EPOCH + cluster_time)).unwrap()
            }
            Request::Command { id, .. } if id.time() + HOUR < cluster_time => {
                return problem(410, "expired", "unknown");
            }
            Request::Command { id, .. } if id.time() > cluster_time + 2 * SECOND => {
                return problem(422, "wrong_clock", "unknown");
            }
            Request::Command { id, .. } => encode(&self.apply(id)).unwrap(),
            Request::Query { .. } => encode(&self.counter).unwrap(),
            Request::LongPoll { unless, wait, .. } => self.long_poll(unless, wait),
        };
        let digest = Some(self.counter.to_string());
        let cluster_time = Some(self.cluster_start + self.now);
        Reply::Success(Success { body, digest, leader: self.leader_url.clone(), cluster_time })
    }

    fn apply(&mut self, id: RequestId) -> u64 {
        *self.responses.entry(id).or_insert_with(|| {
            self.counter += 1;
            self.counter
        })
    }

    fn long_poll(&mut self, unless: &str, wait: Duration) -> Vec<u8> {
        if self.counter.to_string() == unless {
            let until_change = self.changes.front().map_or(wait, |time| *time - self.now);
            self.advance(wait.min(until_change));
        }
        if self.counter.to_string() == unless { Vec::new() } else { encode(&self.counter).unwrap() }
    }
}

fn address_of(server: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(server).unwrap()], 80))
}

fn server_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { panic!("{address} is no server") };
    ip.octets()[3].into()
}

fn problem(status: u16, code: &str, applied: &str) -> Reply {
    let body = json!({ "code": code, "detail": "an error", "this_attempt_applied": applied });
    let mut problem: Problem = serde_json::from_value(body).unwrap();
    problem.status = status;
    Reply::Problem(problem)
}
