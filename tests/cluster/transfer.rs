//! The example `transfer` delivers a file unchanged or fails, whatever has happened before.

use std::fs;

use harness::{Process, Site, example};
use raft_cluster::Server;

use crate::support::{TWO, receive};

/// Two and a half chunks, in bytes.
const SIZE: usize = 5 << 19;

fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn site_with(original: &[u8]) -> Site {
    let site = Site::of(&[1, 2]);
    site.write("original", original);
    site
}

fn sender(site: &Site) -> Process {
    Process::spawn(site.command(example("transfer")).args(["send", "original"]))
}

fn receiver(site: &Site) -> Process {
    Process::spawn(site.command(example("transfer")).args(["receive", "copy"]))
}

/// Plays a receiver that takes the first chunk, and ends without storing it.
fn lose_a_chunk(site: &Site) {
    let (mailbox, _server) = Server::start(&site.config(), TWO).unwrap();
    assert!(receive(&mailbox).is_question());
}

#[track_caller]
fn assert_copied(site: &Site, processes: [Process; 2], original: &[u8]) {
    for mut process in processes {
        let finished = process.finish();
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }
    assert!(fs::read(site.path("copy")).unwrap() == original, "the copy differs");
    assert!(!site.path("copy.part").exists());
}

#[track_caller]
fn assert_mismatch(site: &Site, mut sender: Process) {
    let finished = sender.finish();
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.text().contains("send it again"), "{finished:?}");
    assert!(!site.path("copy").exists());
}

#[test]
fn files_of_any_size_arrive() {
    for size in [0, 1, 1 << 20, SIZE] {
        let original = random_bytes(1, size);
        let site = site_with(&original);
        assert_copied(&site, [sender(&site), receiver(&site)], &original);
    }
}

#[test]
fn a_restarted_receiver_gets_only_what_it_lacks() {
    for stored in [1_234_567, SIZE] {
        let original = random_bytes(1, SIZE);
        let site = site_with(&original);
        let sender = sender(&site);
        lose_a_chunk(&site);
        site.write("copy.part", &original[..stored]);
        // If the sender went back to the stored bytes, the receiver would get these zeros.
        site.write("original", [&vec![0; stored], &original[stored..]].concat());
        assert_copied(&site, [sender, receiver(&site)], &original);
    }
}

#[test]
fn a_part_of_another_file_is_discarded() {
    for stored in [1_000, SIZE, SIZE + 1] {
        let original = random_bytes(1, SIZE);
        let site = site_with(&original);
        site.write("copy.part", random_bytes(2, stored));
        let receiver = receiver(&site);
        assert_mismatch(&site, sender(&site));
        assert_copied(&site, [sender(&site), receiver], &original);
    }
}

#[test]
fn a_file_that_changes_during_the_transfer_must_be_sent_again() {
    let site = site_with(&random_bytes(1, SIZE));
    let first_sender = sender(&site);
    lose_a_chunk(&site);
    let changed = random_bytes(2, SIZE);
    site.write("original", &changed);
    let receiver = receiver(&site);
    assert_mismatch(&site, first_sender);
    assert_copied(&site, [sender(&site), receiver], &changed);
}

#[test]
fn a_folder_is_refused_at_once() {
    let site = Site::of(&[1, 2]);
    fs::create_dir(site.path("copy")).unwrap();
    let finished = receiver(&site).finish();
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.text().contains("cannot transfer copy: it is a folder"), "{finished:?}");
    assert!(!site.path("copy.part").exists());
}
