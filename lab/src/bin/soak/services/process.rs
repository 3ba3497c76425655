//! The part that all programs share: it runs a `Service`, and talks to the parent process.

use std::io::{self, Write};
use std::{process, thread};

use anyhow::Result;
use crossbeam_channel::{Receiver, unbounded};
use lab::servers::{Servers, secret_key};
use lab::worker;
use raft_cluster::{BoxError, Loss, Pid, Scope, Service, Stop};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ledger::Entry;

#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub servers: Servers,
    pub pid: Pid,
    /// The number of this process in its cluster.
    pub process: usize,
    /// The number at which the source of a pipeline goes on.
    pub first_record: i64,
}

/// Runs a service with the default options. Exits the process with 1 if the service fails.
pub fn run_service<'env>(
    setup: &Setup,
    stop: &Stop,
    work: impl for<'scope> FnOnce(Scope<'scope, 'env>) -> Result<(), BoxError>,
) -> Result<()> {
    let mut service = Service::new(&setup.servers.config()?, setup.pid, stop.clone());
    if setup.servers.has_keys() {
        service = service.options(|server| server.secret_key(secret_key(setup.pid)));
    }
    let result = service.run(|service| {
        record(&Entry::Started);
        work(service)
    });
    record(&Entry::Returned);
    if let Err(error) = result {
        let mut losses = error.report.iter().flat_map(|report| &report.losses);
        if losses.any(|loss| matches!(loss, Loss::Unread { .. })) {
            record(&Entry::LeftUnread);
        }
        io::stderr().write_all(format!("server {} has failed: {error}\n", setup.pid).as_bytes())?;
        process::exit(1);
    }
    Ok(())
}

/// Returns a channel with the requests of the parent.
pub fn forward_requests<R: DeserializeOwned + Send + 'static>() -> Receiver<R> {
    let (sender, requests) = unbounded();
    thread::spawn(move || {
        loop {
            // The panic ends a process whose parent is gone.
            let request = worker::request().expect("the parent runs");
            // A service that stops takes no more requests.
            let _ = sender.send(request);
        }
    });
    requests
}

/// Adds an entry to the parent's ledger.
pub fn record(entry: &Entry) {
    worker::notify(entry).expect("the parent runs");
}
