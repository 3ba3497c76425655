//! Runs the system's resolver on background threads, because it blocks and cannot time out.

use std::io;
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::transport::{FinishedLookup, LookupResult};
use crate::url::Url;

#[derive(Default)]
pub(super) struct Lookups {
    /// Contains at most one element for each url, since its next lookup starts only after this one was taken.
    finished: Mutex<Vec<FinishedLookup>>,
    has_finished: Condvar,
}

impl Lookups {
    /// Starts a thread that ends with its lookup. Nothing joins it, so a dead name server cannot block a drop.
    pub(super) fn start(self: &Arc<Self>, index: usize, url: Url) -> io::Result<()> {
        let lookups = Arc::clone(self);
        thread::Builder::new().name("raft-service-client-dns".to_owned()).spawn(move || {
            let result = look_up(&url);
            lookups.finished.lock().push(FinishedLookup { url: index, result });
            lookups.has_finished.notify_all();
        })?;
        Ok(())
    }

    pub(super) fn take_finished(&self) -> Vec<FinishedLookup> {
        std::mem::take(&mut self.finished.lock())
    }

    pub(super) fn wait(&self, timeout: Duration) {
        let mut finished = self.finished.lock();
        if finished.is_empty() {
            self.has_finished.wait_for(&mut finished, timeout);
        }
    }
}

pub(super) fn look_up(url: &Url) -> LookupResult {
    let found = (url.host(), url.port()).to_socket_addrs().map_err(|error| error.to_string())?;
    let addresses: Vec<_> = found.collect();
    if addresses.is_empty() {
        return Err("the name has no address".to_owned());
    }
    Ok(addresses)
}
