//! Clients that send commands and queries through the proxy without retrying any.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{panic, thread};

use harness::wait_until;
use service_harness::http::{Connection, Request, Response, query};

use crate::deployment::{authorized, restock, stock, stock_query};
use crate::proxy::PROXY;

const CLIENTS: u64 = 6;

/// A client that keeps its connection for as long as the proxy does.
#[derive(Default)]
pub struct KeepAlive(Option<Connection>);

impl KeepAlive {
    pub fn send(&mut self, request: &Request) -> Response {
        let connection = self.0.get_or_insert_with(|| Connection::open(PROXY));
        connection.write(&request.to_bytes()).unwrap();
        let response = connection.response().unwrap();
        if response.header("connection") == "close" {
            self.0 = None;
        }
        response
    }
}

/// Runs an action under load. Asserts that every request succeeds, and that each command is applied
/// once.
pub fn assert_harmless(action: impl FnOnce()) {
    let commands = &AtomicU64::new(0);
    let is_done = &AtomicBool::new(false);
    let await_progress = || {
        let goal = commands.load(Ordering::Relaxed) + 10 * CLIENTS;
        wait_until(|| commands.load(Ordering::Relaxed) >= goal);
    };
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || {
                let mut client = KeepAlive::default();
                while !is_done.load(Ordering::Relaxed) {
                    client.send(&restock()).ok();
                    client.send(&authorized(query(&stock_query()))).ok();
                    commands.fetch_add(1, Ordering::Relaxed);
                    // haproxy opens a new connection for the first request of a client, so half of
                    // them reconnect.
                    if number % 2 == 0 {
                        client = KeepAlive::default();
                    }
                }
            });
        }
        // The clients must also end if the action fails.
        let result = panic::catch_unwind(panic::AssertUnwindSafe(|| {
            await_progress();
            action();
            await_progress();
        }));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|payload| panic::resume_unwind(payload));
    });
    assert_eq!(stock(PROXY), commands.load(Ordering::Relaxed));
}
