//! Runs DNS lookups on background threads, because the system's resolver blocks and accepts no
//! timeout.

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
    /// The results that have not been taken yet. There is at most one for each url, because the
    /// next lookup of a url starts only after the previous result was taken.
    finished: Mutex<Vec<FinishedLookup>>,
    has_finished: Condvar,
}

impl Lookups {
    /// Starts a thread that performs one lookup and then exits. The thread is never joined, so
    /// dropping the client does not block even if a name server never answers.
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
