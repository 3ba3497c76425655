//! `raft-cluster` with its default options.

use std::thread;

use anyhow::Result;
use lab::BOUND;
use lab::servers::{ONE, Servers, TWO};

use crate::load::{Load, REQUEST};

/// Returns the calls per second. The service runs until the process ends.
pub fn measure(servers: &Servers, load: Load) -> Result<f64> {
    let (_mailbox, client) = servers.start(ONE)?;
    let (mailbox, service) = servers.start(TWO)?;
    thread::spawn(move || {
        let asker = service.asker();
        for question in &mailbox.inbox {
            asker.answer(&question, question.msg.clone()).expect("the answer fits");
        }
    });

    let asker = client.asker();
    // Waits for the connections.
    asker.ask(TWO, REQUEST, BOUND)?;
    load.run_on_threads(|mut tally| {
        loop {
            let answer = asker.ask(TWO, REQUEST, BOUND)?;
            if let Some(calls) = tally.record(&answer.msg) {
                return Ok(calls);
            }
        }
    })
}
