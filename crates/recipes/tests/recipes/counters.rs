//! The two programs that keep a count across restarts: in `docs/services.md`, and at `Service::run`.

use harness::{Signal, Site};

use crate::{ONE, Peer, Program, SERVICE_RUN, SERVICES_SERVICES, TWO, stop};

const COUNTERS: [Program; 2] = [SERVICES_SERVICES, SERVICE_RUN];

#[test]
fn the_counter_of_the_book_begins_at_zero_and_keeps_its_count_across_restarts() {
    let site = Site::of(&[1, 2]);
    let peer = Peer::start(&site, TWO);
    for count in ["2", "4"] {
        let counter = SERVICES_SERVICES.start(&site);
        peer.tell(ONE, "hello");
        peer.tell(ONE, "again");
        stop(counter);
        assert_eq!(site.read("count"), count);
    }
}

#[test]
fn a_counter_that_starts_early_waits_for_the_count_of_its_predecessor() {
    for counter in COUNTERS {
        let site = Site::of(&[1, 2]);
        site.write("count", "40\n");
        let peer = Peer::start(&site, TWO);
        let old = counter.start(&site);
        peer.tell(ONE, "for the old process");
        let new = counter.start(&site);
        new.stderr.until("waiting for another process to release count.lock");
        stop(old);
        peer.tell(ONE, "for the new process");
        stop(new);
        assert_eq!(site.read("count"), "42");
    }
}

#[test]
fn a_save_that_cannot_write_fails_and_keeps_the_old_count() {
    // As on a full disk, files can be created and emptied, but each write fails.
    const FAILING_WRITES: &str = "trap '' XFSZ; ulimit -f 0";
    for counter in COUNTERS {
        let site = Site::of(&[1, 2]);
        site.write("count", "41");
        let mut counter = counter.start_after(FAILING_WRITES, &site);
        Peer::start(&site, TWO).tell(ONE, "hello");
        counter.signal(Signal::TERM);
        let finished = counter.finish();
        assert_eq!(finished.code, Some(1), "{}", finished.text());
        assert_eq!(site.read("count"), "41");
    }
}
