//! A network, a service and clocks in virtual time. The service has one counter, and each command adds 1.

use std::cell::{RefCell, RefMut};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use serde_json::json;

use crate::caller::Caller;
use crate::encoding::encode;
use crate::error::Problem;
use crate::id::RequestId;
use crate::transport::{Now, Reply, Request, Success, Transport};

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
    /// Refuses the connection.
    Down,
    /// Does not respond. It applies the command when it [thaws](State::thaw).
    Frozen,
    /// Applies the command, and closes the connection.
    DropsResponse,
    /// Responds with 503, and has not proposed the command.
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
    responses: HashMap<RequestId, u64>,
    delayed: Vec<RequestId>,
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
            responses: HashMap::new(),
            delayed: Vec::new(),
        })))
    }

    pub fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    /// Returns a client. The url of a server is its index.
    pub fn client(&self, timeout: Duration) -> Caller<Self> {
        let urls = (0..self.state().servers.len()).map(|server| server.to_string()).collect();
        Caller::new(self.clone(), urls, timeout)
    }
}

impl Transport for World {
    fn send(&self, url: &str, request: &Request<'_>, timeout: Duration) -> Reply {
        let mut state = self.state();
        let behaviour = state.begin_attempt(url.parse().unwrap(), request);
        state.advance(MILLISECOND.min(timeout));
        state.reply(behaviour, request, timeout.saturating_sub(MILLISECOND))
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
    /// Applies the commands that frozen and cut-off servers have kept.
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

    fn reply(&mut self, behaviour: Behaviour, request: &Request<'_>, timeout: Duration) -> Reply {
        match behaviour {
            Behaviour::Slow(time) if time <= timeout => {
                self.advance(time);
                self.serve(request)
            }
            Behaviour::Slow(_) | Behaviour::Frozen => {
                self.delay(request);
                self.advance(timeout);
                Reply::Lost("timeout".to_owned())
            }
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
            Behaviour::Works | Behaviour::RejectsLongPolls => self.serve(request),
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
            Request::NewId => serde_json::to_vec(&RequestId::at(cluster_time)).unwrap(),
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
        Reply::Success(Success { body, digest, leader: self.leader_url.clone() })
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

fn problem(status: u16, code: &str, applied: &str) -> Reply {
    let body = json!({ "code": code, "detail": "an error", "this_attempt_applied": applied });
    let mut problem: Problem = serde_json::from_value(body).unwrap();
    problem.status = status;
    Reply::Problem(problem)
}
