//! The program of one stage of the pipeline: the source, a relay, or the sink.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use crossbeam_channel::Receiver;
use raft_cluster::{BoxError, Bytes, Envelope, NoAnswer, Pid, Scope, Stop};
use serde::{Deserialize, Serialize};

use super::ledger::Entry;
use super::process::{Setup, forward_requests, record, run_service};

/// So small that about a thousand records share a frame, and leave a send window together.
const PAYLOAD: Bytes = Bytes::from_static(&[0; 100]);

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// No stage answers a ping, so each takes this long.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// An entry for each record would make the ledger the slowest part of the pipeline.
const RECORDS_PER_ENTRY: i64 = 100;

/// The request to a stage: pause for `pause` after every `records` records. The next request ends
/// such a pause at once.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pace {
    pub records: i64,
    pub pause: Duration,
}

impl Pace {
    pub const FULL_SPEED: Self = Self { records: i64::MAX, pause: Duration::ZERO };
}

pub fn run(setup: &Setup) -> Result<()> {
    let stop = &Stop::on_signals()?;
    let mut pacer = Pacer { requests: forward_requests(), pace: Pace::FULL_SPEED, count: 0 };
    let next = Pid::new(setup.pid.as_u32() + 1);
    run_service(setup, stop, |service| {
        service.every(HEARTBEAT_INTERVAL, move || {
            Ok(service.outbox.send(Envelope::broadcast("").or_return())?)
        });
        service.every(HEARTBEAT_INTERVAL, move || {
            ping(service, stop);
            Ok(())
        });
        if setup.pid == Pid::new(1) {
            service.spawn(move || produce(service, stop, next, setup.first_record, &mut pacer));
            service.serve(|_heartbeat| Ok(()));
        } else if service.monitor.peers().contains(&next) {
            serve_records(service, &mut pacer, |number| send(service, next, number));
        } else {
            store(service, &mut pacer);
        }
        Ok(())
    })
}

/// Makes a call that times out, as a long poll or a health check of a busy peer does.
fn ping(service: Scope, stop: &Stop) {
    let is_stopping = stop.is_requested();
    let result = service.asker.ask_any(&service.monitor.peers(), "ping", PING_TIMEOUT);
    if is_stopping && matches!(result, Err(NoAnswer::TimedOut { .. })) {
        record(&Entry::PingTimedOut);
    }
}

/// Sends records as fast as the pipeline takes them, until the service stops.
fn produce(
    service: Scope,
    stop: &Stop,
    to: Pid,
    mut number: i64,
    pacer: &mut Pacer,
) -> Result<(), BoxError> {
    while !stop.is_requested() {
        for _ in 0..RECORDS_PER_ENTRY {
            send(service, to, number)?;
            number += 1;
            pacer.count_record();
        }
        record(&Entry::Produced(number));
    }
    Ok(())
}

fn store(service: Scope, pacer: &mut Pacer) {
    let mut unreported: Range<i64> = 0..0;
    let report = |run: &Range<i64>| {
        if !run.is_empty() {
            record(&Entry::Stored(run.clone()));
        }
    };
    serve_records(service, pacer, |number| {
        if number != unreported.end || number % RECORDS_PER_ENTRY == 0 {
            report(&unreported);
            unreported.start = number;
        }
        unreported.end = number + 1;
        Ok(())
    });
    report(&unreported);
}

/// Calls `handle` with the number of each record, and skips the heartbeats and pings.
fn serve_records(
    service: Scope,
    pacer: &mut Pacer,
    mut handle: impl FnMut(i64) -> Result<(), BoxError>,
) {
    service.serve(|envelope| {
        if envelope.msg == PAYLOAD {
            handle(envelope.msg_id)?;
            pacer.count_record();
        }
        Ok(())
    });
}

fn send(service: Scope, to: Pid, number: i64) -> Result<(), BoxError> {
    Ok(service.outbox.send(Envelope::to(to, PAYLOAD).with_id(number))?)
}

/// Slows a stage down to the latest [`Pace`] that the parent has requested.
struct Pacer {
    requests: Receiver<Pace>,
    pace: Pace,
    count: i64,
}

impl Pacer {
    fn count_record(&mut self) {
        self.count += 1;
        while self.count % self.pace.records == 0 || !self.requests.is_empty() {
            let Ok(pace) = self.requests.recv_timeout(self.pace.pause) else { return };
            self.pace = pace;
        }
    }
}
