//! The process of one service. It reports all that it does as [`Entry`]s of the ledger.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{panic, thread};

use anyhow::Result;
use crossbeam_channel::{Receiver, tick};
use parking_lot::Mutex;
use raft_cluster::{
    AskError, BoxError, Caller, Envelope, FlushError, Monitor, NoAnswer, PeerState, PeerStats, Pid,
    Scope, Stop,
};
use serde::{Deserialize, Serialize};

use super::ledger::{Entry, Id, Outcome};
use super::load::{Burst, CALL_INTERVAL, Kind, Order};
use super::process::{Setup, forward_requests, record, run_service};

/// With one thread for a blocking kind of call, a slow answer would lower the offered rate.
const THREADS_PER_KIND: usize = 5;

/// What one question costs a handler. With this, a service is busy for about half of the time.
const TIME_PER_QUESTION: Duration = Duration::from_millis(6);
const TIME_PER_MESSAGE: Duration = Duration::from_millis(1);
const PARALLEL_HANDLERS: u32 = 3;

/// Messages leave in bursts, so that a stop often finds some in the inbox.
const BURST_INTERVAL: Duration = Duration::from_millis(500);

/// How many further calls an overload adds in each [`CALL_INTERVAL`]: four times a peer's capacity.
const OVERLOAD_CALLS: usize = 60;

const STATS_POLL_INTERVAL: Duration = Duration::from_millis(100);

const REFUSAL: &str = "the question asks for an error";

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Lists all servers, except this one.
    Reload { without: Option<Pid> },
    /// Floods a peer with calls of a kind, or ends the flood.
    Overload(Option<(Pid, Kind)>),
    /// Makes the handler of a peer fail or panic, by a question or by a message.
    Provoke { peer: Pid, order: Order, as_question: bool },
    /// Sends bursts to a peer.
    Send(Pid, Vec<Burst>),
    /// Sends bursts to a peer once the stop has emptied the inbox.
    SendLast(Pid, Vec<Burst>),
    /// Creates no more load, and flushes the messages.
    Quiet,
}

type Payload = (Id, Order);

pub fn run(setup: &Setup) -> Result<()> {
    let state = &State {
        setup,
        stop: Stop::on_signals()?,
        next_number: AtomicU32::new(0),
        is_quiet: AtomicBool::new(false),
        sending: Mutex::default(),
        last_bursts: Mutex::default(),
    };
    let requests = forward_requests();
    run_service(setup, &state.stop, |service| {
        record_slow_peers(service.monitor.clone(), state.stop.clone());
        let program = Program { service, state };
        program.spawn_load(requests);
        if setup.pid.as_u32().is_multiple_of(2) {
            service.serve_parallel(PARALLEL_HANDLERS as usize, |envelope| {
                program.handle(&envelope, PARALLEL_HANDLERS)
            });
        } else {
            service.serve(|envelope| program.handle(&envelope, 1));
        }
        record_deliveries(service.monitor.clone());
        if let Some((peer, bursts)) = state.last_bursts.lock().take() {
            program.send_bursts(peer, &bursts)?;
        }
        Ok(())
    })
}

/// Records each time that the peers have acknowledged more, until the process exits.
fn record_deliveries(monitor: Monitor) {
    let count = move || monitor.stats().peers.iter().map(|peer| peer.acknowledged).sum::<u64>();
    let mut before = count();
    thread::spawn(move || {
        for _ in tick(STATS_POLL_INTERVAL) {
            let now = count();
            if now > before {
                record(&Entry::Delivered);
            }
            before = now;
        }
    });
}

/// Records each time that the stop waits for a peer that is up, until the process exits.
fn record_slow_peers(monitor: Monitor, stop: Stop) {
    let is_slow =
        |peer: &PeerStats| peer.state == PeerState::Up && peer.oldest_unacknowledged.is_some();
    thread::spawn(move || {
        for _ in tick(STATS_POLL_INTERVAL) {
            if stop.is_requested() && monitor.stats().peers.iter().any(is_slow) {
                record(&Entry::AwaitsSlowPeer);
            }
        }
    });
}

struct State<'a> {
    setup: &'a Setup,
    stop: Stop,
    next_number: AtomicU32,
    is_quiet: AtomicBool,
    /// Keeps the messages of several threads in the order of their ids, which the audit relies on.
    sending: Mutex<()>,
    last_bursts: Mutex<Option<(Pid, Vec<Burst>)>>,
}

#[derive(Clone, Copy)]
struct Program<'scope, 'env> {
    service: Scope<'scope, 'env>,
    state: &'env State<'env>,
}

impl<'scope> Program<'scope, '_> {
    fn handle(self, envelope: &Envelope, handlers: u32) -> Result<(), BoxError> {
        // Unlike `parse_json`, this ignores the padding.
        let mut json = serde_json::Deserializer::from_slice(&envelope.msg);
        let (id, order) = Payload::deserialize(&mut json)?;
        if order == Order::DeclineAt(self.state.setup.pid) {
            return Ok(self.service.asker.decline(envelope)?);
        }
        if envelope.is_question() {
            record(&Entry::Ran(id));
            thread::sleep(TIME_PER_QUESTION * handlers);
        } else if let Order::Take(time) = order {
            record(&Entry::ReceivedSlow(id));
            thread::sleep(time * handlers);
        } else {
            record(&Entry::Received(id));
            thread::sleep(TIME_PER_MESSAGE);
        }
        match order {
            Order::Fail if envelope.is_question() => Err(REFUSAL.into()),
            Order::Fail => {
                record(&Entry::Failed);
                Err("the message asks for an error".into())
            }
            Order::Panic => {
                record(&Entry::Failed);
                // Unlike `panic!`, this skips the hook that ends a worker.
                panic::resume_unwind(Box::new("the sender asks for a panic"))
            }
            Order::HangInStop if self.state.stop.is_requested() => {
                record(&Entry::Hung);
                loop {
                    thread::park();
                }
            }
            _ if envelope.is_question() => Ok(self.service.asker.answer_json(envelope, &id)?),
            _ => Ok(()),
        }
    }

    fn spawn_load(self, requests: Receiver<Request>) {
        let asker = self.service.asker;
        let (caller, results) = asker.calls();
        self.service.spawn(move || {
            for (payload, result) in results {
                record_result(payload, parse(result));
            }
            Ok(())
        });
        let (detached, results) = asker.calls();
        results.detach();

        self.ask_repeatedly(move || {
            let peer = self.peers()[0];
            let payload = self.begin_call(Kind::Ask, usual_order());
            record_result(payload, asker.ask_json(peer, &payload, Kind::Ask.timeout()));
        });
        self.ask_repeatedly(move || {
            let peers = self.peers();
            let order = if fastrand::bool() { Order::DeclineAt(peers[0]) } else { usual_order() };
            let payload = self.begin_call(Kind::AskAny, order);
            record_result(payload, asker.ask_any_json(&peers, &payload, Kind::AskAny.timeout()));
        });
        self.ask_repeatedly(move || {
            let peer = self.peers()[0];
            let payload = self.begin_call(Kind::FailFast, usual_order());
            let result = asker.fail_fast().ask_json(peer, &payload, Kind::FailFast.timeout());
            record_result(payload, result);
        });
        self.service.spawn(move || self.send_steadily());

        self.service.spawn(move || {
            let ticks = tick(CALL_INTERVAL);
            let mut overloaded = None;
            while self.creates_load() {
                ticks.recv()?;
                for request in requests.try_iter() {
                    self.obey(request, &caller, &mut overloaded)?;
                }
                let candidates = &self.peers()[..fastrand::usize(1..=2)];
                self.start(&caller, Kind::Caller, candidates, usual_order())?;
                self.start(&caller, Kind::Hasty, &self.peers(), usual_order())?;
                self.start(&detached, Kind::Detached, &self.peers(), usual_order())?;
                if let Some((peer, kind)) = overloaded {
                    for _ in 0..OVERLOAD_CALLS {
                        self.start(&caller, kind, &[peer], Order::Succeed)?;
                    }
                }
            }
            Ok(())
        });
    }

    /// Makes a blocking call in each [`CALL_INTERVAL`], until the load ends.
    fn ask_repeatedly(self, ask: impl Fn() + Copy + Send + 'scope) {
        let ticks = tick(CALL_INTERVAL);
        for _ in 0..THREADS_PER_KIND {
            let ticks = ticks.clone();
            self.service.spawn(move || {
                while ticks.recv().is_ok() && self.creates_load() {
                    ask();
                }
                Ok(())
            });
        }
    }

    fn creates_load(self) -> bool {
        !self.state.stop.is_requested() && !self.state.is_quiet.load(Ordering::Relaxed)
    }

    fn send_steadily(self) -> Result<(), BoxError> {
        while self.creates_load() {
            self.send_bursts(self.peers()[0], &[Burst::USUAL])?;
            thread::sleep(BURST_INTERVAL);
        }
        if self.state.is_quiet.load(Ordering::Relaxed) {
            for peer in self.peers() {
                let result = self.service.flusher.flush(peer, lab::BOUND / 2);
                // The audit judges the losses, which the faults may have caused.
                assert!(matches!(result, Ok(()) | Err(FlushError::Lost { .. })), "{result:?}");
            }
            record(&Entry::Flushed);
        }
        Ok(())
    }

    fn obey(
        self,
        request: Request,
        caller: &Caller<Payload>,
        overloaded: &mut Option<(Pid, Kind)>,
    ) -> Result<(), BoxError> {
        match request {
            Request::Reload { without } => {
                let mut servers = self.state.setup.servers.clone();
                servers.urls.retain(|pid, _| Some(Pid::new(*pid)) != without);
                let result = self.service.reconfigure(&servers.config()?);
                assert!(result.is_ok() || self.state.stop.is_requested(), "{result:?}");
            }
            Request::Overload(flood) => *overloaded = flood,
            Request::Provoke { peer, order, as_question: true } => {
                self.start(caller, Kind::Caller, &[peer], order)?;
            }
            Request::Provoke { peer, order, as_question: false } => self.send(peer, order, 0)?,
            Request::Send(peer, bursts) => self.send_bursts(peer, &bursts)?,
            Request::SendLast(peer, bursts) => {
                *self.state.last_bursts.lock() = Some((peer, bursts))
            }
            Request::Quiet => self.state.is_quiet.store(true, Ordering::Relaxed),
        }
        Ok(())
    }

    /// Returns the peers in a random order, including one that a reload has removed.
    fn peers(self) -> Vec<Pid> {
        let Setup { servers, pid, .. } = self.state.setup;
        let mut peers: Vec<_> = servers.urls.keys().map(|pid| Pid::new(*pid)).collect();
        peers.retain(|peer| peer != pid);
        fastrand::shuffle(&mut peers);
        peers
    }

    fn send_bursts(self, to: Pid, bursts: &[Burst]) -> Result<(), BoxError> {
        for burst in bursts {
            for _ in 0..burst.len {
                self.send(to, burst.order, burst.padding)?;
            }
        }
        Ok(())
    }

    fn send(self, to: Pid, order: Order, padding: usize) -> Result<(), BoxError> {
        let _in_order = self.state.sending.lock();
        // A message to a removed peer would fail the service, and so excuse all its losses.
        if self.service.monitor.peers().contains(&to) {
            let id = self.new_id();
            let message = [serde_json::to_vec(&(id, order))?, vec![0; padding]].concat();
            record(&Entry::Sent { id, to });
            self.service.outbox.send(Envelope::to(to, message))?;
        }
        Ok(())
    }

    fn start(
        self,
        caller: &Caller<Payload>,
        kind: Kind,
        peers: &[Pid],
        order: Order,
    ) -> Result<(), BoxError> {
        let payload = self.begin_call(kind, order);
        Ok(caller.start_json(payload, peers, &payload, kind.timeout())?)
    }

    fn begin_call(self, kind: Kind, order: Order) -> Payload {
        let id = self.new_id();
        record(&Entry::Called { id, kind });
        (id, order)
    }

    fn new_id(self) -> Id {
        let number = self.state.next_number.fetch_add(1, Ordering::Relaxed);
        Id { process: self.state.setup.process, number }
    }
}

fn usual_order() -> Order {
    if fastrand::u8(..10) == 0 { Order::Fail } else { Order::Succeed }
}

fn parse(result: Result<Envelope, NoAnswer>) -> Result<Id, AskError> {
    result?.parse_json().map_err(AskError::Decode)
}

fn record_result((id, order): Payload, result: Result<Id, AskError>) {
    let outcome = match result {
        Ok(answer) => {
            assert!(answer == id && order != Order::Fail, "{id:?} got the answer of {answer:?}");
            Outcome::AsOrdered
        }
        Err(AskError::NoAnswer(NoAnswer::Refused { reason, .. })) if reason == REFUSAL => {
            assert!(order == Order::Fail, "{id:?} got the refusal of another call");
            Outcome::AsOrdered
        }
        Err(AskError::NoAnswer(error)) => {
            Outcome::Error { may_have_run: error.may_have_run(), text: error.to_string() }
        }
        Err(error) => panic!("{id:?}: {error}"),
    };
    record(&Entry::Ended { id, outcome });
}
