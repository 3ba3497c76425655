//! `--pid`: runs one server until it has finished, or until it is shut down.
//!
//! The main thread prints the messages and events. A separate control thread owns the [`Server`],
//! so that printing continues while `finish` or `shutdown` blocks.

mod files;
mod metrics;
mod outbox;
mod printer;

use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use crossbeam_channel::{Receiver, Sender, bounded, never, select, select_biased};
use raft_cluster::{
    Envelope, FinalReport, Loss, LossError, Mailbox, Monitor, PeerChanges, Pid, Server, StartError,
};

use self::files::{Files, Settings};
use self::metrics::MetricsServer;
use self::outbox::Outbox;
use self::printer::Printer;
use crate::args::Args;
use crate::command::Command;
use crate::console::{Exit, list, warn};
use crate::input::{Reader, split_pid};
use crate::signals::{self, HangupCatcher, Trigger};
use crate::threads::Reserved;

const HINT: &str = "a line typed goes to all, `@3 text` to server 3";

/// Even with `--linger 0`, the main thread needs a moment to take the rest of the inbox.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub fn run(args: &Args, pid: Pid, hangups: HangupCatcher) -> Result<Exit> {
    let files = Files::new(args, pid);
    let settings = files.load()?;
    let finish = Trigger::new();
    let shutdown = Trigger::new();
    let reload = Trigger::new();
    let inbox_end = Trigger::new();
    let ending_begun = Trigger::new();
    let interruption = signals::watch(hangups, shutdown.clone(), reload.clone(), args.linger)?;

    let reloads = files.watch(&settings, reload.clone())?;
    let metrics = args.metrics.map(MetricsServer::bind).transpose()?;
    let reader = Reader::new(HINT, interruption.clone())?;
    let control_thread = Reserved::new("control")?;

    // Nothing may fail after this start. The server acknowledges its peers' messages at once, so an
    // early exit would lose them without anybody noticing.
    let mut printer = Printer::new(args, pid);
    let (Mailbox { outbox, mut inbox, .. }, server) = start(args, pid, &settings)?;
    if let Some(metrics) = metrics {
        metrics.serve(server.monitor());
    }
    // Sending fails only if the server has already stopped, and its final report then says why.
    let _ = outbox.send(Envelope::broadcast(args.message.clone()));
    printer.listening(&server.listen_url());

    // For `--stay`, hold on to an outbox, because a server does not stop by itself while one is
    // open.
    let _open_outbox = if args.stay { Some(outbox.clone()) } else { None };
    let has_lost_input = read_input(
        args,
        reader,
        outbox,
        server.monitor(),
        finish.clone(),
        shutdown.clone(),
        reload,
    );
    let mut events = server.events().clone();
    let drainer = server.drainer();
    let timeout = args.linger.max(MIN_DRAIN_TIMEOUT);
    let (sender, results) = bounded(0);
    let control = control_thread.run({
        let finish = finish.clone();
        let shutdown = shutdown.clone();
        let inbox_end = inbox_end.clone();
        let ending_begun = ending_begun.clone();
        let reloads = reloads.clone();
        move || {
            let ending = control(&server, &finish, &shutdown, &reloads, &sender);
            ending_begun.fire();
            match ending {
                Ending::Finish => server.finish(),
                Ending::Shutdown => stop(server, &inbox_end, timeout),
            }
        }
    });

    let mut late_reloads = never();
    loop {
        if printer.has_failed() {
            shutdown.fire();
        }
        select! {
            recv(inbox) -> envelope => match envelope {
                Ok(first) => printer.traffic(&queued(Some(first), &inbox), &queued(None, &events)),
                Err(_) => {
                    inbox = never();
                    inbox_end.fire();
                    finish.fire();
                }
            },
            recv(events) -> event => match event {
                Ok(first) => printer.traffic(&queued(None, &inbox), &queued(Some(first), &events)),
                Err(_) => events = never(),
            },
            recv(results) -> result => match result {
                Ok(result) => printer.reconfigured(&result),
                Err(_) => break,
            },
            // The control thread takes no more reloads, and a slow peer can delay the end for long.
            recv(ending_begun.fired()) -> _ => late_reloads = reloads.clone(),
            recv(late_reloads) -> reload => match reload {
                Ok(_) => {
                    let error = anyhow!("server {pid} is ending, so it cannot reload");
                    printer.reconfigured(&Err(error));
                }
                Err(_) => late_reloads = never(),
            },
            // The control thread may be blocked in `Server::finish`, which only a drain can bound.
            recv(interruption.fired()) -> _ => drainer.drain(timeout),
        }
    }
    printer.traffic(&queued(None, &inbox), &queued(None, &events));
    let ended = control.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
    let report = match ended.context("the control thread has not run")? {
        Ok(report) => report,
        Err(error) => {
            if exit_status(&error.report.losses) != Exit::Success {
                warn(format_args!("server {pid} may have lost messages: {error:?}"));
            }
            *error.report
        }
    };
    let mut exit = printer.ended(&report.stats).max(exit_status(&report.losses));
    if has_lost_input.load(Ordering::Relaxed) {
        exit = exit.max(Exit::Incomplete);
    }
    Ok(exit)
}

fn start(args: &Args, pid: Pid, settings: &Settings) -> Result<(Mailbox, Server)> {
    // If this server is a child of `node --all`, the parent has already printed the warnings.
    if !args.supervised {
        for warning in settings.config.warnings() {
            warn(warning);
        }
    }
    let mut builder =
        Server::builder(&settings.config, pid).idle_timeout(args.idle_timeout).linger(args.linger);
    if let Some(address) = &args.listen {
        builder = builder.listen(address);
    }
    if let Some(key) = &settings.secret_key {
        builder = builder.secret_key(key.clone());
    }
    builder.start().map_err(|error| match error {
        StartError::NoSecretKey { .. } => anyhow!("{error}: use `--secret-key FILE`"),
        _ => error.into(),
    })
}

/// Begins to read stdin, and to send its lines to the peers. Returns a flag that is set
/// if stdin could not be read, or if a line of `--stdin` could not be sent.
fn read_input(
    args: &Args,
    reader: Reader,
    outbox: Sender<Envelope>,
    monitor: Monitor,
    finish: Trigger,
    shutdown: Trigger,
    reload: Trigger,
) -> Arc<AtomicBool> {
    let mut outbox = Some(Outbox::new(outbox));
    let has_lost_input = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_lost_input);
    let needs_all_lines = args.stdin;
    reader.start(args, move |command| match command {
        Command::Send(line) => {
            if let Err(error) = send_line(line, outbox.as_mut(), &monitor) {
                if needs_all_lines {
                    flag.store(true, Ordering::Relaxed);
                }
                warn(error);
            }
        }
        Command::FailInput => flag.store(true, Ordering::Relaxed),
        Command::CloseOutbox => outbox = None,
        Command::Finish => finish.fire(),
        Command::Shutdown => shutdown.fire(),
        Command::Reload => reload.fire(),
    });
    has_lost_input
}

fn send_line(line: Vec<u8>, outbox: Option<&mut Outbox>, monitor: &Monitor) -> Result<()> {
    let envelope = parse_line(line, monitor)?;
    let is_sent = match outbox {
        Some(outbox) => outbox.send(envelope).is_ok(),
        None => false,
    };
    ensure!(is_sent, "the line was not sent: the server is shutting down");
    Ok(())
}

/// Parses `@3 text` as a message to server 3, and any other line as a broadcast.
fn parse_line(line: Vec<u8>, monitor: &Monitor) -> Result<Envelope> {
    let addressed = line.strip_prefix(b"@").and_then(|rest| split_pid(rest, b' '));
    let Some((pid, text)) = addressed else { return Ok(Envelope::broadcast(line)) };
    let peers = monitor.peers();
    ensure!(peers.contains(&pid), "server {pid} is not a peer: the peers are {}", list(peers));
    Ok(Envelope::to(pid, text.to_vec()))
}

enum Ending {
    Finish,
    Shutdown,
}

/// Applies each reloaded configuration and secret key to the server, until the server should end.
/// Returns whether to end it with `finish` or with `shutdown`.
fn control(
    server: &Server,
    finish: &Trigger,
    shutdown: &Trigger,
    reloads: &Receiver<Result<Settings>>,
    results: &Sender<Result<PeerChanges>>,
) -> Ending {
    let reconfigure = |Settings { config, secret_key }| match secret_key {
        Some(key) => server.reconfigure_with_key(&config, key),
        None => server.reconfigure(&config),
    };
    loop {
        let settings = select_biased! {
            recv(shutdown.fired()) -> _ => break,
            recv(finish.fired()) -> _ => return Ending::Finish,
            recv(reloads) -> settings => settings,
        };
        let Ok(settings) = settings else { break };
        let result = settings.and_then(|settings| Ok(reconfigure(settings)?));
        if results.send(result).is_err() {
            break;
        }
    }
    Ending::Shutdown
}

/// Drains the server, and shuts it down once the main thread has read the inbox to its end.
fn stop(server: Server, inbox_end: &Trigger, timeout: Duration) -> Result<FinalReport, LossError> {
    server.drain(timeout);
    // The channel of a trigger never disconnects.
    let _ = inbox_end.fired().recv();
    server.shutdown()
}

/// Returns `first`, and the items that are in the channel now.
fn queued<T>(first: Option<T>, channel: &Receiver<T>) -> Vec<T> {
    let mut items = Vec::new();
    if let Some(first) = first {
        items.push(first);
    }
    items.extend(channel.try_iter().take(channel.len()));
    items
}

fn exit_status(losses: &[Loss]) -> Exit {
    match losses {
        // A slow stdout can make the drain time out. That loses nothing, because the main thread
        // still prints the whole inbox, and has nothing to answer or forward.
        [] | [Loss::DrainTimedOut] => Exit::Success,
        _ => Exit::Incomplete,
    }
}

#[test]
fn a_failure_sets_the_exit_status_but_a_slow_stdout_does_not() {
    assert_eq!(exit_status(&[Loss::DrainTimedOut]), Exit::Success);
    assert_eq!(exit_status(&[Loss::DrainTimedOut, Loss::Failed]), Exit::Incomplete);
}
