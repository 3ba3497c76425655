//! Three services forward messages and call each other, and are restarted with SIGTERM.

use std::io;
use std::sync::RwLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use harness::seeds::setting;
use harness::{BOUND, Process, Signal, Site, wait_until};
use raft_cluster::{BoxError, Envelope, Pid, Scope, Service};

use crate::process::{command, complaints, divert_to, entries};
use crate::{ONE, THREE, TWO};

const PIDS: [Pid; 3] = [ONE, TWO, THREE];

/// The `msg_id` of a message that has been forwarded.
const FORWARDED: i64 = 1;

#[test]
fn rolling_restarts_fail_no_call_and_lose_or_repeat_no_message() {
    divert_to(program);
    // `.ci/nightly` asks for more.
    let restarts = setting("RESTARTS").unwrap_or(6);
    for site in [Site::of(&[1, 2, 3]), Site::of(&[1, 2, 3]).with_keys()] {
        let start = |pid| Process::spawn(&mut command(&site, pid));
        let mut services = PIDS.map(start);
        let mut ledger = Vec::new();
        for service in &services {
            ledger.extend(service.stdout.until("ready"));
        }
        for at in (0..3).cycle().take(restarts as usize) {
            ledger.extend(stop(&mut services[at], PIDS[at]));
            services[at] = start(PIDS[at]);
            ledger.extend(services[at].stdout.until("ready"));
        }

        // Services that stop together lose their new messages to each other, so end the load first.
        for service in &services {
            service.write_line("");
            ledger.extend(service.stdout.until("quiet"));
        }
        wait_until(|| {
            for service in &services {
                ledger.extend(service.stdout.unread());
            }
            entries(&ledger, "received").len() >= entries(&ledger, "sent").len()
        });
        for (service, pid) in services.iter_mut().zip(PIDS) {
            ledger.extend(stop(service, pid));
        }

        let sent = sorted(&ledger, "sent");
        let called = sorted(&ledger, "called");
        println!("{} messages, {} calls", sent.len(), called.len());
        assert!(!sent.is_empty());
        assert!(sorted(&ledger, "received") == sent, "a message was lost or repeated");
        assert!(sorted(&ledger, "ran") == called, "a question did not run exactly once");
    }
}

/// Stops a service, which must have nothing to complain of. Returns the rest of its ledger.
fn stop(service: &mut Process, pid: Pid) -> Vec<String> {
    service.signal(Signal::TERM);
    let finished = service.finish();
    assert!(complaints(&finished.stderr, pid).is_empty(), "{:#?}", finished.stderr);
    assert_eq!(finished.code, Some(0));
    finished.stdout
}

fn sorted<'a>(ledger: &'a [String], verb: &str) -> Vec<&'a str> {
    let mut ids = entries(ledger, verb);
    ids.sort_unstable();
    ids
}

/// Sends messages to the next server, which forwards them to the third. Also calls each peer, and
/// any of the two. A line on stdin ends this load.
fn program(service: Service, pid: Pid) -> Result<(), BoxError> {
    /// A thread holds the lock while it creates load.
    static IS_QUIET: RwLock<bool> = RwLock::new(false);
    thread::spawn(|| {
        io::stdin().lines().next();
        *IS_QUIET.write().unwrap() = true;
        println!("quiet");
    });

    let next = Pid::new(pid.as_u32() % 3 + 1);
    service.run(|service| {
        let peers = service.monitor.peers();
        for candidates in [vec![peers[0]], vec![peers[1]], peers.clone()] {
            service.every(Duration::from_millis(1), move || {
                let is_quiet = IS_QUIET.read().unwrap();
                if *is_quiet {
                    return Ok(());
                }
                for _ in 0..5 {
                    let id = new_id(service);
                    println!("sent {id}");
                    service.outbox.send(Envelope::to(next, id))?;
                }
                call(service, &candidates)
            });
        }
        service.spawn(move || {
            for peer in peers.repeat(10) {
                call(service, &[peer])?;
            }
            println!("ready");
            Ok(())
        });
        service.serve(|envelope| {
            let id = String::from_utf8(envelope.msg.to_vec())?;
            if envelope.is_question() {
                println!("ran {id}");
                service.asker.answer(&envelope, id)?;
            } else if envelope.msg_id == FORWARDED {
                println!("received {id}");
            } else {
                service.outbox.send(Envelope::to(next, id).with_id(FORWARDED))?;
            }
            Ok(())
        });
        Ok(())
    })?;
    Ok(())
}

fn call(service: Scope, candidates: &[Pid]) -> Result<(), BoxError> {
    let id = new_id(service);
    println!("called {id}");
    let answer = service.asker.ask_any(candidates, id.clone(), BOUND)?;
    assert_eq!(answer.msg, id);
    Ok(())
}

fn new_id(service: Scope) -> String {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    format!("{}/{}/{number}", service.monitor.pid(), service.monitor.incarnation())
}
