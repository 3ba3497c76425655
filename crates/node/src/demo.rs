//! `--demo`: five servers exchange messages while connections are cut and a server is killed.
//!
//! Each server is a `node --json` process. Its peers connect to it through a TCP relay, which can
//! cut the connections. The demo checks every message that the servers print.

mod audit;
mod cluster;
mod relay;

use std::fmt::Display;
use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use raft_cluster::Pid;

use self::cluster::{Cluster, PIDS};
use self::relay::BYTES_BEFORE_CUT;
use crate::console::{Exit, Stdout, has_colors, list, warn};
use crate::signals::{self, HangupCatcher, Trigger};

const SENDER: Pid = Pid::new(1);
const VICTIM: Pid = Pid::new(3);
const BROADCASTS: usize = 1000;

/// How many bursts of messages `SENDER` broadcasts. During each burst, its connection to each peer
/// is cut once.
const BURSTS: usize = 25;
const MESSAGES_PER_BURST: usize = 200;
const MESSAGE_BYTES: usize = 64;
const _: () = assert!(MESSAGES_PER_BURST * MESSAGE_BYTES > BYTES_BEFORE_CUT);

/// The pause after each step of the demo, which gives the viewer time to read the output.
const PAUSE: Duration = Duration::from_millis(1100);

/// How long the servers of an interrupted demo may take to end.
const LINGER: Duration = Duration::from_secs(5);

/// Runs the demo. It succeeds if every message arrives as guaranteed.
pub fn run(hangups: HangupCatcher) -> Result<Exit> {
    let interrupt = Trigger::new();
    // There are no files to reload, so SIGHUP also ends the demo.
    signals::watch(hangups, interrupt.clone(), interrupt.clone(), LINGER)?;
    let cluster = Cluster::new(interrupt.clone())?;
    let mut screen = Screen { stdout: Stdout::default(), started: Instant::now(), interrupt };
    let exit = match play(cluster, &mut screen) {
        Ok(()) => Exit::Success,
        Err(_) if screen.stdout.has_failed() => Exit::Incomplete,
        Err(error) => {
            warn(format_args!("the demo has stopped: {error:#}"));
            Exit::Incomplete
        }
    };
    Ok(exit.max(screen.stdout.finish()))
}

fn play(mut cluster: Cluster, screen: &mut Screen) -> Result<()> {
    screen.heading("1. Five servers start, each in its own process");
    for pid in PIDS {
        cluster.start(pid, "hello")?;
    }
    cluster.wait_for_delivery()?;
    screen.step("each server has received a greeting from the other four");
    cluster.run_for(PAUSE)?;

    let count = BURSTS * MESSAGES_PER_BURST;
    screen.heading(format_args!(
        "\n2. Server {SENDER} broadcasts {count} messages while its connections are cut"
    ));
    broadcast_through_cuts(&mut cluster)?;
    screen.step(format_args!("{} TCP connections were cut with data in flight", cluster.cuts()));
    screen.step("the other four servers have received every message");
    cluster.run_for(PAUSE)?;

    screen.heading(format_args!("\n3. Server {VICTIM} is killed"));
    let process_id = cluster.kill(VICTIM)?;
    screen.step(format_args!("kill -9 {process_id}"));
    cluster.run_for(PAUSE)?;

    screen.heading(format_args!("\n4. Server {SENDER} broadcasts {BROADCASTS} more messages"));
    for number in 1..=BROADCASTS {
        cluster.broadcast(SENDER, &number.to_string())?;
    }
    cluster.wait_for_delivery()?;
    let others = list(PIDS.iter().filter(|pid| ![SENDER, VICTIM].contains(pid)));
    screen.step(format_args!("servers {others} have received all of them"));
    let missed = cluster.audit().pending(VICTIM);
    screen.step(format_args!("server {SENDER} keeps {missed} messages for server {VICTIM}"));
    cluster.run_for(PAUSE)?;

    screen.heading(format_args!("\n5. Server {VICTIM} restarts"));
    cluster.start(VICTIM, "hello again")?;
    cluster.wait_for_delivery()?;
    screen.step(format_args!("server {VICTIM} has received the {missed} messages that it missed"));
    cluster.run_for(PAUSE)?;

    screen.heading("\n6. All servers shut down");
    cluster.shut_down()?;
    screen.step("each server reports that all its messages were acknowledged");
    screen.heading(format_args!("\n{}", cluster.audit().summary()));
    Ok(())
}

fn broadcast_through_cuts(cluster: &mut Cluster) -> Result<()> {
    for burst in 1..=BURSTS {
        cluster.request_cuts(SENDER);
        for number in 1..=MESSAGES_PER_BURST {
            let text = format!("message {number} of burst {burst}");
            cluster.broadcast(SENDER, &format!("{text:MESSAGE_BYTES$}"))?;
        }
        cluster.wait_for_delivery()?;
    }
    Ok(())
}

struct Screen {
    stdout: Stdout,
    started: Instant,
    interrupt: Trigger,
}

impl Screen {
    fn heading(&mut self, text: impl Display) {
        if has_colors(&io::stdout()) {
            self.stdout.print(format_args!("\x1b[1m{text}\x1b[0m"));
        } else {
            self.stdout.print(text);
        }
        if self.stdout.has_failed() {
            self.interrupt.fire();
        }
    }

    fn step(&mut self, text: impl Display) {
        self.stdout.print(format_args!("{:7.2} s  {text}", self.started.elapsed().as_secs_f64()));
    }
}
