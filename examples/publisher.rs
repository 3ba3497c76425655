//! A publisher whose late subscribers first ask for a snapshot: `cargo run --example publisher`.
//!
//! The publisher counts votes, and broadcasts each one with a number. It never waits for a
//! subscriber, so one that is late, slow or cut off misses votes. Such a subscriber asks for the
//! current tally, and continues with the votes whose numbers follow it. A subscriber also asks for
//! the tally when the publisher restarts, since the new process counts from the beginning.
//!
//! The servers are threads here, and would be processes in production.

use std::collections::BTreeMap;
use std::error::Error;
use std::thread;
use std::time::Duration;

use raft_cluster::crossbeam_channel::{bounded, select, tick};
use raft_cluster::{
    Asker, Config, Envelope, Event, Incarnation, Mailbox, Pid, Receiver, Recipient, Server,
};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const PUBLISHER: Pid = Pid::new(1);
const SUBSCRIBERS: [Pid; 2] = [Pid::new(2), Pid::new(3)];

const TIMEOUT: Duration = Duration::from_secs(60);

/// The state that the publisher shares.
#[derive(Default, Serialize, Deserialize)]
struct Tally {
    /// The number of the last vote that is counted.
    version: i64,
    votes: BTreeMap<String, i64>,
}

impl Tally {
    fn count(&mut self, vote: String) {
        self.version += 1;
        *self.votes.entry(vote).or_default() += 1;
    }
}

fn main() -> Result<()> {
    let config = Config::local(3);
    let (mailbox, publisher) = Server::start(&config, PUBLISHER)?;
    let (running, stop) = bounded(0);
    let subscribers = thread::spawn(move || {
        // Both a return and a panic drop this sender, which stops the publisher.
        let _running = running;
        subscribe_one_after_the_other(&config)
    });
    publish(&mailbox, &publisher, &stop)?;
    subscribers.join().map_err(|_| "a subscriber has panicked")?
}

fn subscribe_one_after_the_other(config: &Config) -> Result<()> {
    for pid in SUBSCRIBERS {
        let Tally { version, votes } = subscribe(config, pid)?;
        println!("subscriber {pid} has counted {version} votes: {votes:?}");
        assert_eq!(votes.values().sum::<i64>(), version, "no vote is missing or counted twice");
    }
    Ok(())
}

/// Publishes a vote every millisecond, until `stop` is disconnected. A subscriber that asks gets
/// the current tally.
///
/// One thread both publishes and answers, so a tally with `version` 7 has exactly votes 1 to 7.
fn publish(mailbox: &Mailbox, server: &Server, stop: &Receiver<()>) -> Result<()> {
    let asker = server.asker();
    let ticks = tick(Duration::from_millis(1));
    let mut tally = Tally::default();
    loop {
        select! {
            recv(ticks) -> _ => {
                let vote = if tally.version % 3 == 0 { "tea" } else { "coffee" };
                tally.count(vote.to_owned());
                // `or_return` skips a subscriber that cannot take the vote now. Otherwise votes
                // would pile up for absent subscribers, and a slow one would block this thread.
                let update = Envelope::json(Recipient::Broadcast, vote)?.with_id(tally.version);
                mailbox.outbox.send(update.or_return())?;
            }
            recv(mailbox.inbox) -> envelope => {
                let envelope = envelope?;
                if !envelope.is_question() {
                    continue;
                }
                if let Err(error) = asker.answer_json(&envelope, &tally) {
                    eprintln!("{error}");
                }
            }
            // Discard returned votes, because a subscriber catches up by asking for the tally.
            recv(server.events()) -> event => drop(event?),
            recv(stop) -> _ => return Ok(()),
        }
    }
}

/// Follows the publisher for a hundred votes.
fn subscribe(config: &Config, pid: Pid) -> Result<Tally> {
    let (mailbox, server) = Server::start(config, pid)?;
    let asker = server.asker();
    let (mut source, mut tally) = snapshot(&asker)?;
    let end = tally.version + 100;
    while tally.version < end {
        select! {
            recv(mailbox.inbox) -> update => {
                let update = update?;
                let next = tally.version + 1;
                // Skip votes that the tally already includes. A restarted publisher counts from the
                // beginning, so also skip votes from any process but the one that sent the tally.
                if update.incarnation != source || update.msg_id < next {
                    continue;
                }
                if update.msg_id == next {
                    tally.count(update.parse_json()?);
                } else {
                    (source, tally) = snapshot(&asker)?;
                }
            }
            // A gap in `msg_id` reveals lost votes only when a later vote arrives. The `Missed`
            // event reports the loss even if none does.
            recv(server.events()) -> event => {
                // Take all waiting events first. A slow subscriber can have a thousand of them, and
                // one snapshot covers them all.
                let mut is_stale = makes_tally_stale(&event?);
                for event in server.events().try_iter() {
                    is_stale |= makes_tally_stale(&event);
                }
                if is_stale {
                    (source, tally) = snapshot(&asker)?;
                }
            }
        }
    }
    Ok(tally)
}

fn makes_tally_stale(event: &Event) -> bool {
    matches!(event, Event::Missed { .. } | Event::Restarted { peer: PUBLISHER, .. })
}

/// Asks the publisher for its current tally, and also returns which of its processes answered.
/// Waits up to `TIMEOUT`, even if the publisher is not up yet. The answer bypasses the inbox, so
/// unread votes cannot hold it up.
fn snapshot(asker: &Asker) -> Result<(Incarnation, Tally)> {
    let answer = asker.ask(PUBLISHER, "", TIMEOUT)?;
    Ok((answer.incarnation, answer.parse_json()?))
}
