//! Tests the default stop of a service, whose timeout begins anew at each progress.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::plan::HEARTBEAT;
use super::site::{ONE, STEP, Site, THREE, TWO, kib};
use crate::message::Envelope;
use crate::report::Loss;
use crate::server::conclusion::Conclusion;
use crate::tests::fixtures::ms;
use crate::threads::drain::Renewal;
use crate::threads::ending::Ending;
use crate::time::Time;

const TIMEOUT: Duration = Duration::from_secs(8);

/// The stop of server 2, as the supervisor of a service drives it.
struct Stop {
    began_at: Time,
    on_delivery: Sender<()>,
    deliveries: Receiver<()>,
}

impl Stop {
    fn begin(site: &mut Site) -> Self {
        site.run_for(HEARTBEAT, |_| {});
        let (on_delivery, deliveries) = bounded(1);
        let stop = Self { began_at: site.now, on_delivery, deliveries };
        site.drain(TWO, TIMEOUT);
        stop.renew(site);
        stop
    }

    fn renew(&self, site: &mut Site) {
        let server = site.server(TWO);
        let has_backlog = !server.mailbox.inbox.is_empty();
        let deliveries = if has_backlog { self.on_delivery.clone() } else { bounded(1).0 };
        server.renew_drain(Renewal { timeout: TIMEOUT, age: Duration::ZERO, deliveries });
    }

    /// Takes a message out of the inbox. If none is left, shuts down and returns `false`.
    fn read(&self, site: &mut Site) -> bool {
        if site.read(TWO, 1).is_empty() {
            site.end(TWO, Ending::Shutdown);
            return false;
        }
        self.renew(site);
        true
    }

    /// Runs the programs until the server has ended. Also returns how long the stop has taken.
    fn await_end(
        &self,
        site: &mut Site,
        programs: impl FnMut(&mut Site),
    ) -> (Conclusion, Duration) {
        let conclusion = site.await_end(TWO, programs);
        (conclusion, site.now - self.began_at)
    }
}

/// Returns three servers with small inboxes and outboxes. The inbox of server 2 has these tasks.
fn site_with_tasks(tasks: usize) -> Site {
    let mut site = Site::with_options(3, |options| {
        options.inbox_capacity = if options.own == TWO { 10 } else { 1 };
        options.outbox_capacity = 1_000;
        options.limits.window = 4_000;
    });
    for _ in 0..tasks {
        assert!(site.send(ONE, Envelope::to(TWO, "task")));
    }
    site
}

fn is_multiple(site: &Site, interval: Duration) -> bool {
    site.now.since_start().as_millis().is_multiple_of(interval.as_millis())
}

/// Lets server 3 read one message in each `interval`.
fn read_slowly(site: &mut Site, interval: Duration) {
    if is_multiple(site, interval) {
        site.read(THREE, 1);
    }
}

fn fill_outbox(site: &mut Site) {
    while site.send(TWO, Envelope::to(THREE, "result")) {}
}

#[track_caller]
fn assert_near(took: Duration, expected: Duration) {
    assert!((expected..expected + HEARTBEAT).contains(&took), "{took:?}");
}

#[test]
fn a_stop_goes_on_while_messages_leave_its_inbox() {
    let site = &mut site_with_tasks(10);
    let stop = Stop::begin(site);
    while stop.read(site) {
        site.run_for(TIMEOUT - STEP, |_| {});
    }
    assert_eq!(site.await_end(TWO, |_| {}).error, None);
}

#[test]
fn a_stop_times_out_one_timeout_after_its_last_progress() {
    let site = &mut site_with_tasks(10);
    let stop = Stop::begin(site);
    site.run_for(TIMEOUT / 2, |_| {});
    stop.read(site);
    let (conclusion, took) = stop.await_end(site, |_| {});
    assert_eq!(conclusion.report.losses, [Loss::DrainTimedOut]);
    assert_near(took, TIMEOUT / 2 + TIMEOUT);
}

/// The window frees a whole batch at a time, and server 3 needs 20 s for one.
#[test]
fn a_stop_goes_on_while_its_handler_waits_for_a_peer_that_reads() {
    let site = &mut site_with_tasks(10);
    fill_outbox(site);
    site.run_for(STEP, fill_outbox);
    let stop = Stop::begin(site);
    let waits = |site: &mut Site| site.server(TWO).mailbox.outbox.is_full();
    while waits(site) {
        site.run_for(STEP, |site| read_slowly(site, ms(300)));
    }
    assert!(site.now - stop.began_at > TIMEOUT * 2, "{:?}", site.now - stop.began_at);
    assert_eq!(stop.deliveries.try_recv(), Ok(()));

    while stop.read(site) {}
    assert_eq!(site.await_end(TWO, |site| drop(site.read(THREE, 1))).error, None);
}

#[test]
fn deliveries_that_nobody_waits_for_are_no_progress() {
    let site = &mut site_with_tasks(10);
    let stop = Stop::begin(site);
    for _ in 0..100 {
        site.send(TWO, Envelope::to(THREE, "result"));
    }
    let (_, took) = stop.await_end(site, |site| read_slowly(site, ms(300)));
    assert_near(took, TIMEOUT);
}

#[test]
fn a_thread_that_sends_without_end_cannot_keep_a_stop_alive() {
    let time_of_stop = |tasks| {
        let site = &mut site_with_tasks(tasks);
        let stop = Stop::begin(site);
        let (conclusion, took) = stop.await_end(site, |site| {
            fill_outbox(site);
            site.read(THREE, 1);
        });
        assert!(conclusion.report.losses.contains(&Loss::DrainTimedOut));
        took
    };
    assert_near(time_of_stop(0), TIMEOUT);
    // Server 3 needs under 3 s for the window that was sent in the first timeout.
    let took = time_of_stop(1);
    assert!((TIMEOUT * 2..TIMEOUT * 2 + ms(4_000)).contains(&took), "{took:?}");
}

/// Lets server 2 shut down with these last messages, beside the program of server 3.
fn shut_down_with(
    last: impl IntoIterator<Item = Envelope>,
    three: impl FnMut(&mut Site),
) -> (Conclusion, Duration) {
    let site = &mut site_with_tasks(0);
    let stop = Stop::begin(site);
    for envelope in last {
        assert!(site.send(TWO, envelope));
    }
    stop.read(site);
    stop.await_end(site, three)
}

#[test]
fn a_stop_goes_on_while_its_last_messages_enter_an_inbox() {
    let last = vec![Envelope::to(THREE, "result"); 100];
    let (conclusion, took) = shut_down_with(last, |site| read_slowly(site, ms(300)));
    assert_eq!(conclusion.error, None);
    assert!(took > TIMEOUT * 3, "{took:?}");
}

/// The senders of a server wait only briefly once its inbox is closed.
#[test]
fn deliveries_are_no_progress_once_the_inbox_has_closed() {
    let last = vec![Envelope::to(THREE, "result"); 100];
    let (conclusion, took) = shut_down_with(last, |site| read_slowly(site, HEARTBEAT * 2));
    assert!(conclusion.error.is_some());
    assert!(took < TIMEOUT + HEARTBEAT * 2, "{took:?}");
}

#[test]
fn last_messages_that_may_be_lost_are_no_progress() {
    let last = vec![Envelope::to(THREE, "alive").or_return(); 100];
    let (conclusion, took) = shut_down_with(last, |site| read_slowly(site, ms(300)));
    assert_eq!(conclusion.error, None);
    assert!(took < TIMEOUT + HEARTBEAT, "{took:?}");
}

#[test]
fn fragments_are_no_progress() {
    let mut site = Site::new(3);
    site.throttle(TWO, THREE, 50_000);
    let stop = Stop::begin(&mut site);
    site.send(TWO, Envelope::to(THREE, kib(1_000)));
    stop.read(&mut site);
    let (conclusion, took) = stop.await_end(&mut site, |_| {});
    assert_eq!(conclusion.report.losses, [Loss::Unacknowledged { peer: THREE, count: 1 }]);
    assert_near(took, TIMEOUT);
}
