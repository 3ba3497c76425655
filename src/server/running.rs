//! Starts and joins the two threads of a server.

use std::io;
use std::mem;
use std::process;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::assembly::{Parts, Transport};
use super::membership::{Current, Membership};
use super::{Mailbox, Monitor, Server};
use crate::id::{Incarnation, Pid};
use crate::key::Keyring;
use crate::report::{Ending, PeerReport};
use crate::threads::clock::Clock;
use crate::threads::feedback;
use crate::threads::idle::Idle;
use crate::threads::input::Input;
use crate::threads::output::Output;
use crate::threads::shared::Plan;
use crate::trace::{Scope, log};
use crate::transport::Binding;

/// Assembles a server that already listens, and starts its threads.
pub(super) fn spawn(
    plan: Plan,
    binding: Binding,
    keys: Option<&Arc<Keyring>>,
    current: Current,
    idle: Idle,
) -> io::Result<(Mailbox, Server)> {
    let (pid, incarnation) = (plan.own, Incarnation::of(plan.incarnation));
    let (clock, scope) = (Clock::start(), Scope::of_server(pid, incarnation));
    let url = current.endpoint.clone();
    scope.within(|| {
        log!(
            info, "server", "the server starts",
            url = url.as_str(), peers = plan.peers.len(), keys = keys.is_some(),
            window = plan.limits.window, heartbeat = ?plan.limits.heartbeat,
            peer_timeout = ?plan.limits.peer_timeout, idle_timeout = ?plan.idle_timeout,
            libzmq = %crate::libzmq()
        );
    });

    let Binding { dialer, inlet, waker, notified } = binding;
    let outlet =
        |peer: &Pid| dialer.outlet(*peer, current.config.url(*peer).unwrap_or_default(), keys);
    let outlets = plan.peers.iter().map(outlet).collect();
    let feedback = feedback::channel(plan.peers.len());
    let transport = Transport { outlets, inlet, waker, notified, feedback };
    let parts = Parts::new(plan, transport, clock.now());

    let threads = Threads::start(pid, &scope, parts.input, parts.output, clock, idle)?;
    let server = Server {
        monitor: Monitor::new(pid, incarnation, Arc::clone(&parts.shared.counters), clock),
        url,
        outboxes: Arc::new(parts.outboxes),
        questions: Arc::clone(&parts.shared.questions),
        membership: Membership::new(current, dialer, parts.shared, parts.changes, clock, scope),
        events: parts.events,
        stop: Some(parts.stop),
        threads: Some(threads),
    };
    Ok((parts.mailbox, server))
}

/// The threads of a running server.
#[derive(Debug)]
pub(super) struct Threads {
    output: JoinHandle<Vec<PeerReport>>,
    input: JoinHandle<io::Result<Ending>>,
    /// The process that started them. A child process that it forks has a copy of the handle, but
    /// not the threads.
    process: u32,
}

impl Threads {
    fn start(
        pid: Pid,
        scope: &Scope,
        input: Input,
        output: Output,
        clock: Clock,
        idle: Idle,
    ) -> io::Result<Self> {
        let name = |direction| thread::Builder::new().name(format!("{direction}-{pid}"));
        let (of_input, of_output) = (scope.clone(), scope.clone());
        let run_input = move || {
            input
                .run(clock, idle)
                .inspect(|cause| log!(info, "server", "the server has ended", cause = %cause))
                .inspect_err(|cause| log!(error, "server", "the server has failed", cause = %cause))
        };
        let input = name("input").spawn(move || of_input.within(run_input))?;
        let output = name("output").spawn(move || of_output.within(|| output.run(clock, idle)))?;
        Ok(Self { output, input, process: process::id() })
    }

    pub(super) fn are_in_this_process(&self) -> bool {
        self.process == process::id()
    }

    /// Waits until both threads have ended. Returns an error if they belong to the parent of this
    /// process.
    pub(super) fn join(self) -> thread::Result<(Vec<PeerReport>, io::Result<Ending>)> {
        if self.are_in_this_process() {
            let (output, input) = (self.output.join(), self.input.join());
            return Ok((output?, input?));
        }
        // The system does not know these threads here.
        mem::forget(self);
        let forked = "this process was forked after the start of the server, which runs only in the \
                      parent process: fork first, and then start the server";
        Ok((Vec::new(), Err(io::Error::other(forked))))
    }
}
