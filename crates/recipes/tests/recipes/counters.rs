//! The two programs that keep a count across restarts: in `docs/services.md`, and at `Service::run`.

use std::fs;

use harness::{Signal, Site, wait_until};

use crate::{ONE, Peer, Program, SERVICE_RUN, SERVICES_SERVICES, TWO, await_success, stop};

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
fn a_counter_that_cannot_save_retries_until_it_can_and_its_successor_waits() {
    for counter in COUNTERS {
        let site = Site::of(&[1, 2]);
        site.write("count", "40");
        let obstacle = site.path("count.new");
        fs::create_dir(&obstacle).unwrap();
        let peer = Peer::start(&site, TWO);
        let old = counter.start(&site);
        peer.tell(ONE, "for the old process");
        old.signal(Signal::TERM);
        old.stderr.until("cannot save the count, and will try again");
        let new = counter.start(&site);
        new.stderr.until("waiting for another process to release count.lock");

        fs::remove_dir(obstacle).unwrap();
        await_success(old);
        peer.tell(ONE, "for the new process");
        stop(new);
        assert_eq!(site.read("count"), "42");
    }
}

#[test]
fn a_full_disk_that_also_has_the_log_ends_neither_the_retries_nor_the_old_count() {
    // As on a full disk, files can be created and emptied, but each write fails.
    const FAILING_WRITES: &str = "trap '' XFSZ; ulimit -f 0; exec 2>log";
    for counter in COUNTERS {
        let site = Site::of(&[1, 2]);
        site.write("count", "41");
        let counter = counter.start_after(FAILING_WRITES, &site);
        Peer::start(&site, TWO).tell(ONE, "hello");
        counter.signal(Signal::TERM);
        // Each attempt to save creates this file.
        for _ in 0..2 {
            wait_until(|| fs::remove_file(site.path("count.new")).is_ok());
        }
        assert_eq!(site.read("count"), "41");
    }
}
