//! `raft-cluster`.

use std::thread;

use anyhow::Result;
use lab::BOUND;
use lab::servers::{ONE, Servers, TWO, secret_key};
use raft_cluster::{Asker, BusyPoll, Caller, Service, Stop};
use serde::{Deserialize, Serialize};

use crate::load::Load;
use crate::payload::{ORDER, Order, Payload};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Settings {
    pub calls: Calls,
    pub has_keys: bool,
    pub polls: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Calls {
    /// Each open call has a thread that blocks in `ask`.
    Ask,
    /// One thread keeps all calls open, with a `Caller`.
    Caller,
}

impl Settings {
    pub const ASK: Self = Self { calls: Calls::Ask, has_keys: false, polls: true };
    pub const CALLER: Self = Self { calls: Calls::Caller, ..Self::ASK };
}

/// Returns the calls per second. The service runs until the process ends.
pub fn measure(settings: Settings, load: Load) -> Result<f64> {
    let mut servers = Servers::on_loopback(2);
    if settings.has_keys {
        servers = servers.with_keys();
    }
    let busy_poll = if settings.polls { BusyPoll::default() } else { BusyPoll::Never };
    let (_mailbox, client) = servers.start_with(ONE, |builder| builder.busy_poll(busy_poll))?;
    let service = Service::new(&servers.config()?, TWO, Stop::new()).options(|builder| {
        let builder = builder.busy_poll(busy_poll);
        if settings.has_keys { builder.secret_key(secret_key(TWO)) } else { builder }
    });
    thread::spawn(move || echo(service, load.payload).expect("the service runs"));

    let asker = client.asker();
    // Waits for the connections.
    asker.ask(TWO, load.payload.request()?, BOUND)?;
    match settings.calls {
        Calls::Ask => ask_from_threads(&asker, load),
        Calls::Caller => call_from_one_thread(&asker, load),
    }
}

fn echo(service: Service<'_>, payload: Payload) -> Result<()> {
    service.run(|service| {
        service.serve(|question| match payload {
            Payload::Bytes(_) => Ok(service.asker.answer(&question, question.msg.clone())?),
            Payload::Json => {
                let order: Order = question.parse_json()?;
                Ok(service.asker.answer_json(&question, &order)?)
            }
        });
        Ok(())
    })?;
    Ok(())
}

fn ask_from_threads(asker: &Asker, load: Load) -> Result<f64> {
    load.run_on_threads(|mut tally| {
        loop {
            ask(asker, load.payload)?;
            if let Some(calls) = tally.record() {
                return Ok(calls);
            }
        }
    })
}

fn ask(asker: &Asker, payload: Payload) -> Result<()> {
    match payload {
        Payload::Bytes(_) => payload.check(&asker.ask(TWO, payload.request()?, BOUND)?.msg)?,
        Payload::Json => assert_eq!(asker.ask_json::<Order>(TWO, &*ORDER, BOUND)?, *ORDER),
    }
    Ok(())
}

fn call_from_one_thread(asker: &Asker, load: Load) -> Result<f64> {
    let (caller, results) = asker.calls();
    let mut tallies = load.begin();
    for key in 0..tallies.len() {
        start(&caller, key, load.payload)?;
    }
    let mut totals = Vec::new();
    for (key, answer) in results {
        load.payload.check(&answer?.msg)?;
        match tallies[key].record() {
            None => start(&caller, key, load.payload)?,
            Some(calls) => totals.push(calls),
        }
        if totals.len() == tallies.len() {
            break;
        }
    }
    Ok(load.per_second(totals.iter().sum()))
}

fn start(caller: &Caller<usize>, key: usize, payload: Payload) -> Result<()> {
    match payload {
        Payload::Bytes(_) => caller.start(key, &[TWO], payload.request()?, BOUND),
        Payload::Json => caller.start_json(key, &[TWO], &*ORDER, BOUND)?,
    }
    Ok(())
}
