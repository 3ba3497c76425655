//! Prints the messages and events of a server, as text or as JSON.

use std::fmt::{self, Display};
use std::str;
use std::time::Instant;

use anyhow::Result;
use raft_cluster::{
    Diagnosis, Envelope, Event, PeerChanges, Pid, Recipient, Stats, escaped, escaped_json,
};
use serde::Serialize;
use serde_json::json;

use crate::args::Args;
use crate::console::{Exit, Stdout, warn};

/// The name and the JSON of a field in an object. Objects are printed from a list of these, because
/// a [`serde_json::Value`] would not keep the fields in order.
type Field<'a> = (&'static str, Box<dyn Display + 'a>);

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
        self.print(text, "listening", &[field("url", url)]);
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
                &[field("added", added), field("removed", removed), field("changed", changed)],
            ),
            Err(error) => {
                if self.json {
                    self.print_json("not_reconfigured", &[field("error", format!("{error:#}"))]);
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
            &[field("received", received), field("undelivered", undelivered)],
        );
        self.stdout.finish()
    }

    fn message(&mut self, envelope: &Envelope) {
        let from = envelope.from;
        if self.json {
            let [to, msg_id, msg] = envelope_fields(envelope);
            self.print_json("message", &[field("from", from), to, msg_id, msg]);
            return;
        }
        let text = escaped_bytes(&envelope.msg);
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
        if self.json {
            self.print_json(event, fields);
        } else {
            self.stdout.print(escaped(text));
        }
    }

    fn print_json(&mut self, event: &str, fields: &[Field]) {
        let fields = members(fields);
        let pid = self.pid;
        let at = self.started.elapsed().as_micros() as f64 / 1e6;
        self.stdout.print(format_args!(r#"{{"event":"{event}","pid":{pid},{fields}"at":{at:?}}}"#));
    }
}

fn event_fields(event: &Event) -> (&'static str, Vec<Field<'_>>) {
    let peer = |pid: &Pid| field("peer", pid);
    let explained = |diagnosis: &Diagnosis| {
        vec![peer(&diagnosis.peer()), field("diagnosis", diagnosis.to_string())]
    };
    match event {
        Event::Up { peer: pid, .. } => ("up", vec![peer(pid)]),
        Event::Down { diagnosis, .. } => ("down", explained(diagnosis)),
        Event::Restarted { peer: pid, .. } => ("restarted", vec![peer(pid)]),
        Event::Left { peer: pid, finished, .. } => {
            ("left", vec![peer(pid), field("finished", finished)])
        }
        Event::Absent { diagnosis, .. } => ("absent", explained(diagnosis)),
        Event::OneWay { diagnosis, .. } => ("one_way", explained(diagnosis)),
        Event::Stalled { peer: pid, .. } => ("stalled", vec![peer(pid)]),
        Event::Flowing { peer: pid, .. } => ("flowing", vec![peer(pid)]),
        Event::Missed { peer: pid, count, .. } => {
            ("missed", vec![peer(pid), field("count", count)])
        }
        Event::Returned { peer: pid, envelope, reason, .. } => {
            let [to, msg_id, msg] = envelope_fields(envelope);
            let reason = field("reason", reason.to_string());
            ("returned", vec![peer(pid), to, msg_id, msg, reason])
        }
        Event::Rejected { reason, address, count, .. } => {
            let mut fields = vec![field("reason", reason.to_string())];
            if let Some(address) = address {
                fields.push(field("address", address));
            }
            fields.push(field("count", count));
            ("rejected", fields)
        }
        other => ("other", vec![field("text", other.to_string())]),
    }
}

fn envelope_fields(envelope: &Envelope) -> [Field<'_>; 3] {
    let to = match envelope.to {
        Recipient::Broadcast => json!("broadcast"),
        Recipient::Peer(pid) => json!(pid),
    };
    // A JSON string must be valid UTF-8, so any other message is printed as an array of bytes.
    let msg: Field = match str::from_utf8(&envelope.msg) {
        Ok(text) => field("msg", text),
        Err(_) => ("bytes", Box::new(byte_array(&envelope.msg))),
    };
    [field("to", to), field("msg_id", envelope.msg_id), msg]
}

fn field(name: &'static str, value: impl Serialize) -> Field<'static> {
    (name, Box::new(json!(value)))
}

/// Displays the fields of an object, each followed by a comma.
fn members(fields: &[Field<'_>]) -> impl Display {
    fmt::from_fn(move |f| {
        for (name, value) in fields {
            write!(f, r#""{name}":{},"#, escaped_json(value))?;
        }
        Ok(())
    })
}

/// Displays a message on one line. Bytes that are not UTF-8 become escapes such as `\xff`.
fn escaped_bytes(bytes: &[u8]) -> impl Display {
    fmt::from_fn(move |f| {
        for chunk in bytes.utf8_chunks() {
            write!(f, "{}{}", escaped(chunk.valid()), chunk.invalid().escape_ascii())?;
        }
        Ok(())
    })
}

/// Displays bytes as a JSON array. As a [`serde_json::Value`], each would take 32 bytes of memory.
fn byte_array(bytes: &[u8]) -> impl Display {
    fmt::from_fn(move |f| {
        f.write_str("[")?;
        let mut separator = "";
        for byte in bytes {
            write!(f, "{separator}{byte}")?;
            separator = ",";
        }
        f.write_str("]")
    })
}
