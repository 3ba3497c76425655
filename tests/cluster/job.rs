//! Jobs with real threads. Their simulation (`src/job/sim.rs`) covers the protocol and its timing.

use std::sync::Barrier;
use std::time::Duration;
use std::{io, panic, thread};

use harness::{Unprintable, poll, within_bound};
use raft_cluster::{BoxError, Bytes, Config, Envelope, Job, JobError, Mailbox, Pid};

use crate::log::{await_warning, subscribe};
use crate::support::{Cluster, DAY, ONE, Proxy, THREE, TWO, await_connection, start};

type Work<T = ()> = Result<T, BoxError>;

fn job(cluster: &Cluster, pid: Pid, sources: impl AsRef<[Pid]>) -> Job {
    Job::new(&cluster.config, pid, sources).options(|_| cluster.builder(pid))
}

/// Calls `run` for each server on a thread of its own, and returns the results.
fn on_all<T: Send + 'static>(
    cluster: Cluster,
    run: impl Fn(&Cluster, Pid) -> T + Send + Sync + 'static,
) -> Vec<T> {
    within_bound("all servers end", move || {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for &pid in cluster.config.pids() {
                let run = &run;
                let cluster = &cluster;
                threads.push(scope.spawn(move || run(cluster, pid)));
            }
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        })
    })
}

/// Runs a job in which all servers read from all.
fn run_all<T: Send + 'static>(
    cluster: Cluster,
    work: impl Fn(Pid, Mailbox) -> Work<T> + Send + Sync + 'static,
) -> Vec<Result<T, JobError>> {
    on_all(cluster, move |cluster, pid| {
        job(cluster, pid, cluster.config.pids()).run(|mailbox| work(pid, mailbox))
    })
}

/// Drops the outbox, and reads the inbox to its end.
fn read_all(mailbox: Mailbox) -> Vec<Envelope> {
    drop(mailbox.outbox);
    mailbox.inbox.iter().collect()
}

#[track_caller]
fn assert_all_name<T>(results: &[Result<T, JobError>], server: Pid, text: &str) {
    for result in results {
        let error = result.as_ref().err().expect("the job fails");
        assert_eq!(error.server(), server, "{error}");
        assert!(error.to_string().contains(text), "{error}");
    }
}

/// Each server sends each one three times its credit, and more than an outbox holds, before it reads.
fn exchange_before_reading(cluster: Cluster) {
    const COUNT: i64 = 200;
    let results = on_all(cluster, |cluster, pid| {
        let job = job(cluster, pid, [ONE, TWO]).options(|server| server.outbox_capacity(8));
        job.run(|mailbox| {
            let message = Bytes::from(vec![7; 64 << 10]);
            for id in 0..COUNT {
                mailbox.outbox.send(Envelope::to(pid, message.clone()).with_id(id))?;
                mailbox.outbox.send(Envelope::broadcast(message.clone()).with_id(id))?;
            }
            Ok(read_all(mailbox))
        })
    });
    for inbox in results.into_iter().map(Result::unwrap) {
        for source in [ONE, TWO] {
            let ids = inbox.iter().filter(|it| it.from == source).map(|it| it.msg_id);
            assert_eq!(Vec::from_iter(ids), Vec::from_iter(0..COUNT));
        }
    }
}

#[test]
fn sending_before_reading_does_not_deadlock_over_libzmq() {
    exchange_before_reading(Cluster::over_tcp(2));
}

#[test]
fn sending_before_reading_does_not_deadlock_with_keys() {
    exchange_before_reading(Cluster::over_tcp(2).with_keys());
}

#[test]
fn sending_before_reading_does_not_deadlock_on_a_lossy_network() {
    let cluster = Cluster::simulated(2);
    cluster.network().lose(ONE, TWO, 0.01);
    exchange_before_reading(cluster);
}

#[test]
fn outboxes_without_capacity_work() {
    let results = on_all(Cluster::new(2), |cluster, pid| {
        let job = job(cluster, pid, [ONE, TWO]).options(|server| server.outbox_capacity(0));
        job.run(|mailbox| {
            for _ in 0..20 {
                mailbox.outbox.send(Envelope::broadcast("x"))?;
            }
            Ok(read_all(mailbox).len())
        })
    });
    assert_eq!(Vec::from_iter(results.into_iter().map(Result::unwrap)), [20, 20]);
}

#[test]
fn no_id_is_reserved() {
    let messages = [&b""[..], b"\0", b"{}"];
    let results = run_all(Cluster::simulated(2), move |_, mailbox| {
        for message in messages {
            mailbox.outbox.send(Envelope::to(TWO, message).with_id(i64::MIN))?;
        }
        Ok(read_all(mailbox))
    });
    for source in [ONE, TWO] {
        let inbox = results[1].as_ref().unwrap().iter().filter(|it| it.from == source);
        let got = Vec::from_iter(inbox.map(|it| (it.msg_id, &it.msg[..])));
        assert_eq!(got, messages.map(|message| (i64::MIN, message)));
    }
}

#[test]
fn delivery_options_are_ignored() {
    let results = run_all(Cluster::simulated(2), |_, mailbox| {
        let no_process = Default::default();
        mailbox.outbox.send(Envelope::broadcast("x").or_return().for_incarnation(no_process))?;
        Ok(read_all(mailbox).len())
    });
    assert_eq!(Vec::from_iter(results.into_iter().map(Result::unwrap)), [1, 1]);
}

#[test]
fn consecutive_runs_do_not_mix() {
    on_all(Cluster::new(3), |cluster, pid| {
        for round in 0..5 {
            let inbox = job(cluster, pid, cluster.config.pids()).run(|mailbox| {
                mailbox.outbox.send(Envelope::broadcast("x").with_id(round))?;
                Ok(read_all(mailbox))
            });
            assert_eq!(Vec::from_iter(inbox.unwrap().iter().map(|it| it.msg_id)), [round, round]);
        }
    });
}

#[test]
fn an_error_ends_the_channels_of_all_servers() {
    let results = run_all(Cluster::new(3).with_keys(), |pid, mailbox| -> Work {
        match pid {
            ONE => loop {
                mailbox.outbox.send(Envelope::to(THREE, "x"))?;
            },
            TWO => loop {
                mailbox.inbox.recv()?;
            },
            _ => Err(io::Error::other("disk full").into()),
        }
    });
    for result in results {
        assert_eq!(result.unwrap_err().to_string(), "server 3 failed: disk full");
    }
}

#[test]
fn an_own_error_is_not_hidden_behind_the_first_one() {
    let have_begun = Barrier::new(3);
    let results = run_all(Cluster::simulated(3), move |pid, mailbox| -> Work {
        have_begun.wait();
        if pid == ONE {
            return Err("disk full".into());
        }
        mailbox.inbox.recv().unwrap_err();
        if pid == TWO { Err("no input".into()) } else { panic!("a bug") }
    });
    assert_all_name(&results, ONE, "disk full");
    assert_all_name(&results[1..2], ONE, "and server 2 failed: no input");
    assert_all_name(&results[2..], ONE, "and server 3 panicked: a bug");
}

#[test]
fn a_panic_continues_after_the_peers_were_told() {
    let mut results = on_all(Cluster::simulated(2), |cluster, pid| {
        let job = job(cluster, pid, [ONE]);
        panic::catch_unwind(panic::AssertUnwindSafe(|| {
            job.run(|mailbox| if pid == ONE { panic!("bug {pid}") } else { Ok(read_all(mailbox)) })
        }))
    });
    assert_all_name(&[results.pop().unwrap().unwrap()], ONE, "server 1 panicked: bug 1");
    assert_eq!(results.pop().unwrap().unwrap_err().downcast_ref::<String>().unwrap(), "bug 1");
}

#[test]
fn an_error_whose_display_panics_counts_as_a_panic() {
    let mut results = on_all(Cluster::simulated(2), |cluster, pid| {
        let job = job(cluster, pid, [ONE]);
        let fail =
            |mailbox| if pid == ONE { Err(Unprintable.into()) } else { Ok(read_all(mailbox)) };
        panic::catch_unwind(panic::AssertUnwindSafe(|| job.run(fail)))
    });
    assert_all_name(&[results.pop().unwrap().unwrap()], ONE, "server 1 panicked: on purpose");
    assert!(results.pop().unwrap().is_err());
}

#[test]
fn peers_get_a_long_error_shortened_and_escaped() {
    let results = run_all(Cluster::simulated(2), |pid, mailbox| match pid {
        ONE => Err(format!("\x1b[2J{}: disk full", "x".repeat(5_000)).into()),
        _ => Ok(read_all(mailbox)),
    });
    assert_all_name(&results, ONE, r"failed: \u{1b}[2Jxxx");
    assert_all_name(&results, ONE, "xxx: disk full");
    let lengths = Vec::from_iter(results.into_iter().map(|it| it.unwrap_err().to_string().len()));
    assert!(lengths[0] > 5_000 && lengths[1] < 1_100, "{lengths:?}");
}

#[test]
fn a_long_error_is_shortened_to_fit_the_max_message_of_any_server() {
    for limited in [ONE, TWO] {
        let results = on_all(Cluster::simulated(2), move |cluster, pid| {
            let limit = if pid == limited { 400 } else { 4_000 };
            let job = job(cluster, pid, [ONE]).options(|server| server.max_message(limit));
            job.timeout(DAY).run(|mailbox| match pid {
                ONE => Err(format!("a bad record: {}", "ä".repeat(900)).into()),
                _ => Ok(read_all(mailbox)),
            })
        });
        assert_all_name(&results, ONE, "failed: a bad record: äää");
    }
}

#[test]
fn a_max_message_that_no_status_fits_is_named() {
    let errors = on_all(Cluster::simulated(2), |cluster, pid| {
        fail_to_begin(job(cluster, pid, []).options(|server| server.max_message(50)).timeout(DAY))
    });
    for error in errors {
        assert!(error.ends_with("raise `Builder::max_message` on all servers"), "{error}");
    }
}

#[test]
fn an_unread_message_fails_the_job() {
    let results = run_all(Cluster::simulated(2), |_, mailbox| {
        Ok(mailbox.outbox.send(Envelope::to(TWO, "x"))?)
    });
    assert_all_name(&results, TWO, "has left messages unread");
    assert_all_name(&results, TWO, "drop the outbox and then read the inbox to its end");
    assert_all_name(&results, TWO, "`Job::allow_unread`");
}

/// Server 1 sends three times its credit, and more than an outbox holds, to one that has returned.
#[test]
fn allow_unread_discards_what_arrives_after_the_end_of_the_closure() {
    let results = on_all(Cluster::new(2), |cluster, pid| {
        let job = job(cluster, pid, [ONE, TWO]).options(|server| server.outbox_capacity(8));
        job.allow_unread().run(|mailbox| {
            let message = Bytes::from(vec![7; 64 << 10]);
            if pid == TWO {
                return Ok(mailbox.inbox.recv()?.msg.len());
            }
            for _ in 0..200 {
                mailbox.outbox.send(Envelope::to(TWO, message.clone()))?;
            }
            Ok(0)
        })
    });
    assert_eq!(Vec::from_iter(results.into_iter().map(Result::unwrap)), [0, 64 << 10]);
}

#[test]
fn a_reader_that_runs_out_of_messages_names_the_source_that_fails_later() {
    let reads: [fn(&Mailbox) -> Work<Envelope>; 2] =
        [|mailbox| Ok(mailbox.inbox.recv()?), |mailbox| Ok(mailbox.inbox.recv_timeout(DAY)?)];
    for read in reads {
        let has_inbox_ended = Barrier::new(2);
        let results = on_all(Cluster::simulated(2), move |cluster, pid| {
            job(cluster, pid, [ONE]).run(|mailbox| {
                if pid == TWO {
                    let result = read(&mailbox);
                    has_inbox_ended.wait();
                    return result;
                }
                drop(mailbox);
                has_inbox_ended.wait();
                Err("disk full".into())
            })
        });
        for result in results {
            assert_eq!(result.unwrap_err().to_string(), "server 1 failed: disk full");
        }
    }
}

/// The outbox cannot become empty, because its reader waits until the job has failed.
#[test]
fn an_outbox_that_outlives_the_closure_is_noticed_behind_waiting_messages() {
    let have_begun = Barrier::new(2);
    let has_ended = Barrier::new(2);
    let results = on_all(Cluster::new(2), move |cluster, pid| {
        let result = job(cluster, pid, [ONE]).run(|mailbox| {
            // If the job failed sooner, server 2 would never call its closure.
            have_begun.wait();
            if pid == TWO {
                has_ended.wait();
                return Ok(None);
            }
            let message = Bytes::from(vec![7; 1 << 20]);
            for _ in 0..10 {
                mailbox.outbox.send(Envelope::to(TWO, message.clone()))?;
            }
            Ok(Some(mailbox.outbox))
        });
        if pid == ONE {
            has_ended.wait();
        }
        result
    });
    assert_all_name(&results, ONE, "has an outbox that outlives its closure");
}

#[test]
fn an_outbox_that_outlives_the_closure_fails_the_job() {
    let results =
        run_all(Cluster::simulated(2), |pid, mailbox| Ok((pid == TWO).then_some(mailbox.outbox)));
    assert_all_name(&results, TWO, "has an outbox that outlives its closure");
}

#[test]
fn a_message_to_a_server_that_does_not_read_it_fails_the_job() {
    let results = on_all(Cluster::simulated(2), |cluster, pid| {
        job(cluster, pid, [TWO]).run(|mailbox| {
            mailbox.outbox.send(Envelope::broadcast("x"))?;
            Ok(read_all(mailbox))
        })
    });
    assert_all_name(&results, ONE, "add 1 to the sources of 2");
}

#[test]
fn a_message_that_is_too_large_fails_the_job_and_no_later_one_is_read() {
    let results = on_all(Cluster::simulated(2), |cluster, pid| {
        let job = job(cluster, pid, [ONE]).options(|server| server.max_message(2_000));
        let mut read = Vec::new();
        let result = job.run(|mailbox| {
            if pid == ONE {
                mailbox.outbox.send(Envelope::to(TWO, vec![0; 2_001]))?;
                mailbox.outbox.send(Envelope::to(TWO, "after the gap"))?;
            }
            read = read_all(mailbox);
            Ok(())
        });
        assert_eq!(read, []);
        result
    });
    assert_all_name(&results, ONE, "larger than the limit of 2000 bytes");
}

/// Runs a job that must not begin, and returns its error.
fn fail_to_begin(job: Job) -> String {
    job.run(|_| -> Work { unreachable!("the job has begun") }).unwrap_err().to_string()
}

#[test]
fn another_run_id_fails_the_job() {
    let errors = on_all(Cluster::simulated(2), |cluster, pid| {
        fail_to_begin(job(cluster, pid, []).run_id(if pid == ONE { "Monday" } else { "Tuesday" }))
    });
    for error in errors {
        assert!(error.contains("Monday") && error.contains("Tuesday"), "{error}");
    }
}

/// Server 3 does not run. It would learn of the failure only if it reached server 2 in time.
#[test]
fn another_list_of_servers_fails_the_job() {
    let errors = on_all(Cluster::simulated(3), |cluster, pid| {
        let config = match pid {
            ONE => cluster.only(&[ONE, TWO]),
            TWO => cluster.only(&[ONE, TWO, THREE]),
            _ => return None,
        };
        let job = Job::new(&config, pid, []).options(|_| cluster.builder_with(&config, pid));
        Some(fail_to_begin(job))
    });
    for error in errors.into_iter().flatten() {
        assert!(error.contains("[1, 2]") && error.contains("[1, 2, 3]"), "{error}");
    }
}

#[test]
fn a_server_that_never_starts_is_named() {
    let cluster = Cluster::simulated(2);
    let error = fail_to_begin(job(&cluster, ONE, []).timeout(Duration::from_millis(10)));
    let expected =
        "server 2 did not join server 1 within 10ms: peer 2 at server-2:1 never answered";
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn a_server_that_cannot_start_says_why() {
    let config = Config::local(1);
    let error = fail_to_begin(Job::new(&config, ONE, [TWO]));
    assert_eq!(error, "server 1 did not start: its source 2 is not among the servers 1");
    let error = fail_to_begin(Job::new(&config, TWO, []));
    assert!(error.starts_with("server 2 did not start: server 2 is not listed"), "{error}");
}

#[test]
fn an_outage_beyond_the_timeout_names_its_cause() {
    let have_begun = Barrier::new(2);
    let results = on_all(Cluster::simulated(2), move |cluster, pid| {
        let job = job(cluster, pid, [ONE, TWO]).timeout(Duration::from_secs(5));
        job.options(|server| server.peer_timeout(Duration::from_secs(1))).run(|mailbox| {
            have_begun.wait();
            cluster.network().cut(ONE, TWO);
            Ok(mailbox.inbox.recv()?)
        })
    });
    let expected = "was out of reach of server 1 for 5s: peer 2 at server-2:1 is down: ";
    assert_all_name(&results[..1], TWO, expected);
}

/// This is how a job recognizes a crash.
#[test]
fn a_dead_server_behind_a_proxy_counts_as_refusing() {
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let proxy = Proxy::to(cluster.url(TWO));
        let (one, server_one) = start(cluster.builder_with(&cluster.moved(TWO, &proxy.url), ONE));
        let (two, server_two) = cluster.start(TWO);
        await_connection(&server_one, (&one, &two));
        server_two.abort();
        let refused_for = || server_one.diagnose(TWO)?.refused_for();
        poll("the refusals add up", refused_for, |time| *time > Some(Duration::ZERO));
        server_one.abort();
    }
}

#[test]
fn an_inbox_that_waits_for_the_timeout_names_its_sources() {
    let (_guard, lines) = subscribe();
    let cluster = Cluster::simulated(1);
    let job = job(&cluster, ONE, [ONE]).timeout(Duration::from_millis(10));
    let warning = job.run(|_mailbox| Ok(await_warning(&lines, "received nothing"))).unwrap();
    assert!(warning.ends_with("when the sources [1] have dropped their outboxes"), "{warning}");
}
