//! `pipelines.md`, "Stop from the source to the sink", and `services.md`, "Stopping a whole
//! cluster". Each test takes their steps under load.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::crossbeam_channel::bounded;
use raft_cluster::{BoxError, Envelope, Pid, Scope, Service, ServiceError, Stop};

use crate::support::{Cluster, ONE, THREE, TWO};

const HEARTBEAT: &str = "heartbeat";

/// A service on a thread of its own.
struct Running {
    stop: Stop,
    thread: JoinHandle<Result<(), ServiceError>>,
}

impl Running {
    fn start(
        cluster: &Cluster,
        pid: Pid,
        run: impl FnOnce(Service<'static>, Stop) -> Result<(), ServiceError> + Send + 'static,
    ) -> Self {
        let stop = Stop::new();
        let service = Service::new(&cluster.config, pid, stop.clone())
            .options(|_| cluster.builder(pid).inbox_capacity(100))
            .stop_timeout(BOUND);
        let own_stop = stop.clone();
        Self { stop, thread: thread::spawn(move || run(service, own_stop)) }
    }

    /// Stops the service, and waits until it has exited without an error.
    fn stop(self) {
        self.stop.request();
        within_bound("the service exits", move || self.thread.join().unwrap().unwrap());
    }
}

/// Passes the other messages to `handler`, while it exchanges heartbeats with all peers.
fn serve_with_heartbeats(
    service: Scope,
    mut handler: impl FnMut(Envelope) -> Result<(), BoxError>,
) -> Result<(), BoxError> {
    service.every(Duration::from_millis(5), move || {
        Ok(service.outbox.send(Envelope::broadcast(HEARTBEAT).or_return())?)
    });
    service.serve(|envelope| if envelope.msg == HEARTBEAT { Ok(()) } else { handler(envelope) });
    Ok(())
}

fn start_forwarder(cluster: &Cluster, pid: Pid, next: Pid) -> Running {
    Running::start(cluster, pid, move |service, _| {
        service.run(|service| {
            serve_with_heartbeats(service, |task| {
                Ok(service.outbox.send(Envelope::to(next, task.msg))?)
            })
        })
    })
}

/// Returns a counter that the threads of a test can share.
fn counter() -> &'static AtomicI64 {
    Box::leak(Box::default())
}

#[test]
fn a_pipeline_loses_nothing_if_it_is_stopped_from_its_source_to_its_sink() {
    for cluster in Cluster::with_each_transport(3) {
        let sent = counter();
        let received = counter();
        let source = Running::start(&cluster, ONE, move |service, stop| {
            service.run(|service| {
                service.spawn(move || {
                    // The backlog is limited, so that even a slow machine clears it in time.
                    while !stop.is_requested() {
                        if sent.load(SeqCst) - received.load(SeqCst) > 2_000 {
                            thread::yield_now();
                            continue;
                        }
                        service.outbox.send(Envelope::to(TWO, "task"))?;
                        sent.fetch_add(1, SeqCst);
                    }
                    Ok(())
                });
                serve_with_heartbeats(service, |_| Err("the source gets no tasks".into()))
            })
        });
        let forwarder = start_forwarder(&cluster, TWO, THREE);
        let sink = Running::start(&cluster, THREE, move |service, _| {
            service.run(|service| {
                serve_with_heartbeats(service, |_| {
                    received.fetch_add(1, SeqCst);
                    Ok(())
                })
            })
        });
        wait_until(|| received.load(SeqCst) > 5_000);

        source.stop();
        forwarder.stop();
        sink.stop();
        assert_eq!(received.load(SeqCst), sent.load(SeqCst));
    }
}

#[test]
fn a_cycle_loses_nothing_if_its_boss_awaits_the_results_before_it_drains() {
    const OUTSTANDING: i64 = 50;
    for cluster in Cluster::with_each_transport(3) {
        let tasks = counter();
        let results = counter();
        let boss = Running::start(&cluster, ONE, move |service, stop| {
            let (all_done, done) = bounded(1);
            service.before_drain(move |_| Ok(done.recv()?)).run(|service| {
                let send_task = || -> Result<(), BoxError> {
                    tasks.fetch_add(1, SeqCst);
                    Ok(service.outbox.send(Envelope::to(TWO, "task"))?)
                };
                for _ in 0..OUTSTANDING {
                    send_task()?;
                }
                serve_with_heartbeats(service, |_result| {
                    results.fetch_add(1, SeqCst);
                    if !stop.is_requested() {
                        send_task()?;
                    } else if results.load(SeqCst) == tasks.load(SeqCst) {
                        all_done.send(())?;
                    }
                    Ok(())
                })
            })
        });
        let forwarder = start_forwarder(&cluster, TWO, THREE);
        let worker = start_forwarder(&cluster, THREE, ONE);
        wait_until(|| results.load(SeqCst) > 10 * OUTSTANDING);

        boss.stop();
        forwarder.stop();
        worker.stop();
        assert_eq!(results.load(SeqCst), tasks.load(SeqCst));
    }
}
