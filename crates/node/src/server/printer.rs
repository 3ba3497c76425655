//! Prints the messages and events of a server, as text or as JSON.

use std::fmt::Display;
use std::str;
use std::time::Instant;

use anyhow::Result;
use raft_cluster::{Diagnosis, Envelope, Event, PeerChanges, Pid, Recipient, Stats};
use serde_json::{Value, json};

use crate::args::Args;
use crate::console::{Exit, Stdout, warn};

/// The name and the value of a field in a JSON object. Objects are printed from a list of these,
/// because a [`Value`] would not keep the fields in order.
type Field = (&'static str, Value);

pub struct Printer {
    pid: Pid,
    json: bool,
    started: Instant,
    stdout: Stdout,
}

impl Printer {
    pub fn new(args: &Args, pid: Pid) -> Self {
        Self { pid, json: args.json, started: Instant::now(), stdout: Stdout::default() }
    }

    pub fn has_failed(&self) -> bool {
        self.stdout.has_failed()
    }

    pub fn listening(&mut self, url: &str) {
        let text = format!("server {} listens on {url}", self.pid);
        self.print(text, "listening", &[("url", json!(url))]);
    }

    /// Prints messages and events, ordered so that a peer's `Up` event comes before its first
    /// message, and its `Left` event after its last message.
    ///
    /// The caller must collect `envelopes` before `events`. In the other order, a peer could come
    /// up between the two steps, and its first message would be collected without its `Up` event.
    pub fn traffic(&mut self, envelopes: &[Envelope], events: &[Event]) {
        let mut departures = Vec::new();
        for (index, event) in events.iter().enumerate() {
            let is_back = |left: Pid| {
                events[index..].iter().any(|later| match *later {
                    Event::Up { peer, .. } | Event::Restarted { peer, .. } => peer == left,
                    _ => false,
                })
            };
            match *event {
                Event::Left { peer, .. } if !is_back(peer) => departures.push(event),
                _ => self.event(event),
            }
        }
        for envelope in envelopes {
            self.message(envelope);
        }
        for event in departures {
            self.event(event);
        }
    }

    pub fn reconfigured(&mut self, result: &Result<PeerChanges>) {
        match result {
            Ok(changes @ PeerChanges { added, removed, changed, .. }) => self.print(
                format!("server {} has read its configuration again: {changes}", self.pid),
                "reconfigured",
                &[
                    ("added", json!(added)),
                    ("removed", json!(removed)),
                    ("changed", json!(changed)),
                ],
            ),
            Err(error) => {
                if self.json {
                    self.print_json("not_reconfigured", &[("error", json!(format!("{error:#}")))]);
                }
                warn(format_args!("{error:#}; nothing was changed"));
            }
        }
    }

    /// Prints the server's final message counts. Returns `Exit::Incomplete` if writing to stdout
    /// has failed, unless the reader just closed the pipe.
    pub fn ended(mut self, stats: &Stats) -> Exit {
        let received = stats.messages_received;
        let undelivered = stats.undelivered();
        let pid = self.pid;
        self.print(
            format!("server {pid} has ended: {received} received, {undelivered} undelivered"),
            "ended",
            &[("received", json!(received)), ("undelivered", json!(undelivered))],
        );
        self.stdout.finish()
    }

    fn message(&mut self, envelope: &Envelope) {
        let from = envelope.from;
        if self.json {
            let [to, msg_id, msg] = envelope_fields(envelope);
            self.print_json("message", &[("from", json!(from)), to, msg_id, msg]);
            return;
        }
        let text = escape(&envelope.msg);
        match envelope.to {
            Recipient::Broadcast => self.stdout.print(format_args!("peer {from} to all: {text}")),
            Recipient::Peer(to) => self.stdout.print(format_args!("peer {from} to {to}: {text}")),
        }
    }

    fn event(&mut self, event: &Event) {
        let (name, fields) = event_fields(event);
        self.print(event, name, &fields);
    }

    fn print(&mut self, text: impl Display, event: &str, fields: &[Field]) {
        if self.json { self.print_json(event, fields) } else { self.stdout.print(text) }
    }

    fn print_json(&mut self, event: &str, fields: &[Field]) {
        let fields: String =
            fields.iter().map(|(name, value)| format!(r#""{name}":{value},"#)).collect();
        let pid = self.pid;
        let at = self.started.elapsed().as_micros() as f64 / 1e6;
        self.stdout.print(format_args!(r#"{{"event":"{event}","pid":{pid},{fields}"at":{at:?}}}"#));
    }
}

fn event_fields(event: &Event) -> (&'static str, Vec<Field>) {
    let peer = |pid: &Pid| ("peer", json!(pid));
    let explained = |diagnosis: &Diagnosis| {
        vec![peer(&diagnosis.peer()), ("diagnosis", json!(diagnosis.to_string()))]
    };
    match event {
        Event::Up { peer: pid, .. } => ("up", vec![peer(pid)]),
        Event::Down { diagnosis, .. } => ("down", explained(diagnosis)),
        Event::Restarted { peer: pid, .. } => ("restarted", vec![peer(pid)]),
        Event::Left { peer: pid, finished, .. } => {
            ("left", vec![peer(pid), ("finished", json!(finished))])
        }
        Event::Absent { diagnosis, .. } => ("absent", explained(diagnosis)),
        Event::OneWay { diagnosis, .. } => ("one_way", explained(diagnosis)),
        Event::Stalled { peer: pid, .. } => ("stalled", vec![peer(pid)]),
        Event::Flowing { peer: pid, .. } => ("flowing", vec![peer(pid)]),
        Event::Missed { peer: pid, count, .. } => {
            ("missed", vec![peer(pid), ("count", json!(count))])
        }
        Event::Returned { peer: pid, envelope, reason, .. } => {
            let [to, msg_id, msg] = envelope_fields(envelope);
            let reason = ("reason", json!(reason.to_string()));
            ("returned", vec![peer(pid), to, msg_id, msg, reason])
        }
        Event::Rejected { reason, address, count, .. } => {
            let mut fields = vec![("reason", json!(reason.to_string()))];
            if let Some(address) = address {
                fields.push(("address", json!(address)));
            }
            fields.push(("count", json!(count)));
            ("rejected", fields)
        }
        other => ("other", vec![("text", json!(other.to_string()))]),
    }
}

fn envelope_fields(envelope: &Envelope) -> [Field; 3] {
    let to = match envelope.to {
        Recipient::Broadcast => json!("broadcast"),
        Recipient::Peer(pid) => json!(pid),
    };
    // A JSON string must be valid UTF-8, so any other message is printed as an array of bytes.
    let msg = match str::from_utf8(&envelope.msg) {
        Ok(text) => ("msg", json!(text)),
        Err(_) => ("bytes", json!(envelope.msg[..])),
    };
    [("to", to), ("msg_id", json!(envelope.msg_id)), msg]
}

/// Escapes control characters, so that a message stays on one line and cannot control the terminal.
/// Bytes that are not UTF-8 are escaped too.
fn escape(message: &[u8]) -> String {
    let mut text = String::with_capacity(message.len());
    for chunk in message.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control() {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

#[test]
fn control_characters_and_invalid_utf8_are_escaped() {
    assert_eq!(escape(b"two\nlines\r \x1b[2J \xff"), r"two\nlines\r \u{1b}[2J \xff");
    assert_eq!(escape("ein schöner Tag".as_bytes()), "ein schöner Tag");
}

#[test]
fn json_shows_a_message_that_is_not_utf8_as_its_bytes() {
    let [.., text] = envelope_fields(&Envelope::broadcast("Mü"));
    assert_eq!(text, ("msg", json!("Mü")));
    let [.., bytes] = envelope_fields(&Envelope::broadcast(&b"M\xfc"[..]));
    assert_eq!(bytes, ("bytes", json!([77, 252])));
}
