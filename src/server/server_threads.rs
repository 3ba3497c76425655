//! Starts and joins the two threads of a server.

use std::io;
use std::mem;
use std::process;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};

use crate::id::Pid;
use crate::threads::input::{self, InputThread};
use crate::threads::output::{self, OutputThread};
use crate::threads::timing::busy_poll::BusyPoll;
use crate::threads::timing::clock::ServerClock;
use crate::trace::{LogContext, log};
use crate::wait;

const FORKED: &str = "this process was forked after the start of the server, which runs only in the \
                      parent process: fork first, and then start the server";

/// The threads of a running server.
#[derive(Debug)]
pub(super) struct ServerThreads {
    /// `None` once the threads are joined.
    handles: Option<ThreadHandles>,
    /// Disconnects when the output thread has exited.
    exit: Receiver<!>,
    /// The OS id of the process that started the threads. A forked child inherits this struct but
    /// not the threads, and can tell by comparing ids.
    process: u32,
}

#[derive(Debug)]
struct ThreadHandles {
    output: JoinHandle<output::OutputReport>,
    input: JoinHandle<io::Result<input::InputReport>>,
}

/// The results of both threads.
pub(super) struct ThreadReports {
    pub(super) output: output::OutputReport,
    pub(super) input: io::Result<input::InputReport>,
}

impl ServerThreads {
    pub(super) fn start(
        pid: Pid,
        log_context: &LogContext,
        input: InputThread,
        output: OutputThread,
        clock: ServerClock,
        busy_poll: BusyPoll,
    ) -> io::Result<Self> {
        let name = |direction| thread::Builder::new().name(format!("{direction}-{pid}"));
        let input_log_context = log_context.clone();
        let output_log_context = log_context.clone();
        let run_input = move || {
            let ending = input.run(clock);
            match &ending {
                Ok(outcome) => log!(info, "server", "the server has ended", cause = %outcome.cause),
                Err(cause) => log!(error, "server", "the server has failed", cause = %cause),
            }
            ending
        };
        let (running, exit) = bounded(0);
        let run_output = move || {
            let _running = running;
            output.run(clock, busy_poll)
        };
        let input = name("input").spawn(move || input_log_context.within(run_input))?;
        let output = name("output").spawn(move || output_log_context.within(run_output))?;
        Ok(Self { handles: Some(ThreadHandles { output, input }), exit, process: process::id() })
    }

    pub(super) fn are_in_this_process(&self) -> bool {
        self.process == process::id()
    }

    pub(super) fn are_joined(&self) -> bool {
        self.handles.is_none()
    }

    /// Waits for at most `timeout` for the output thread to exit. Returns `true` if it is still
    /// running.
    pub(super) fn is_output_running_after(&self, timeout: Duration) -> bool {
        wait::recv_timeout(&self.exit, timeout) == Err(RecvTimeoutError::Timeout)
    }

    /// Waits until both threads end. Call this only once. A forked child does not have the threads,
    /// so there the call returns at once with an error in `ThreadReports::input`.
    pub(super) fn join(&mut self) -> thread::Result<ThreadReports> {
        match self.handles.take() {
            Some(handles) if self.are_in_this_process() => {
                // Wait for the second thread even if the first one panicked.
                let output = handles.output.join();
                let input = handles.input.join();
                Ok(ThreadReports { output: output?, input: input? })
            }
            of_parent => {
                // The threads exist only in the parent, so their handles must be neither joined
                // nor dropped here.
                mem::forget(of_parent);
                let input = Err(io::Error::other(FORKED));
                Ok(ThreadReports { output: output::OutputReport::default(), input })
            }
        }
    }
}
