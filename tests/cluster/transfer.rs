//! The example `transfer` delivers a file unchanged or fails, whatever has happened before.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};

use harness::{BOUND, Process, Site, example};
use raft_cluster::Server;

use crate::support::{ONE, TWO, receive};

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
fn assert_copied(site: &Site, processes: impl IntoIterator<Item = Process>, original: &[u8]) {
    for mut process in processes {
        let finished = process.finish();
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }
    assert!(fs::read(site.path("copy")).unwrap() == original, "the copy differs");
    assert!(!site.path("copy.part").exists());
}

#[track_caller]
fn assert_fails(mut process: Process, cause: &str) {
    let finished = process.finish();
    assert_eq!(finished.code, Some(1), "{finished:?}");
    assert!(finished.text().contains(cause), "{finished:?}");
}

#[track_caller]
fn assert_mismatch(site: &Site, sender: Process) {
    assert_fails(sender, "send it again");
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
fn a_file_that_shrinks_during_the_transfer_is_named_as_the_cause() {
    let site = site_with(&random_bytes(1, SIZE));
    let sender = sender(&site);
    lose_a_chunk(&site);
    site.write("original", "short");
    let _receiver = receiver(&site);
    assert_fails(sender, "the file has become shorter");
}

/// The sender does that if the receiver's last `fsync` outlasts its timeout.
#[test]
fn the_last_question_is_answered_again_if_it_is_repeated() {
    let site = site_with(b"text");
    let mut real_sender = sender(&site);
    let (mailbox, server) = Server::start(&site.config(), TWO).unwrap();
    let question = receive(&mailbox).msg;
    real_sender.kill();
    drop(server);

    let receiver = receiver(&site);
    let (_mailbox, server) = Server::start(&site.config(), ONE).unwrap();
    for _ in 0..2 {
        let answer = server.asker().ask(TWO, question.clone(), BOUND).unwrap();
        assert_eq!(answer.msg, r#""Complete""#);
    }
    drop(server);
    assert_copied(&site, [receiver], b"text");
}

/// The two receivers have different configurations, so both can listen.
#[test]
fn a_second_receiver_leaves_the_part_of_the_first_one_alone() {
    let site = site_with(b"text");
    let first = receiver(&site);
    first.stderr.until("0 bytes are already here");

    let other_site = site_with(b"another text");
    let _other_sender = sender(&other_site);
    let mut second = other_site.command(example("transfer"));
    second.arg("receive").arg(site.path("copy"));
    assert_fails(Process::spawn(&mut second), "copy.part: another receiver is writing it");
    assert_copied(&site, [sender(&site), first], b"text");
}

#[test]
fn a_new_copy_is_private_and_a_replaced_file_keeps_its_permissions() {
    let site = site_with(b"text");
    let mode = || fs::metadata(site.path("copy")).unwrap().permissions().mode() & 0o777;
    assert_copied(&site, [sender(&site), receiver(&site)], b"text");
    assert_eq!(mode(), 0o600);

    fs::remove_file(site.path("copy")).unwrap();
    fs::set_permissions(site.write("copy.part", "te"), Permissions::from_mode(0o644)).unwrap();
    assert_copied(&site, [sender(&site), receiver(&site)], b"text");
    assert_eq!(mode(), 0o600);

    for old in [0o600, 0o754] {
        fs::set_permissions(site.write("copy", "older text"), Permissions::from_mode(old)).unwrap();
        assert_copied(&site, [sender(&site), receiver(&site)], b"text");
        assert_eq!(mode(), old);
    }
}

/// Only a user other than root is kept from listing the folder.
#[test]
fn a_copy_succeeds_in_a_folder_that_cannot_be_listed() {
    let site = site_with(b"text");
    let folder = site.path(".");
    fs::set_permissions(&folder, Permissions::from_mode(0o300)).unwrap();
    assert_copied(&site, [sender(&site), receiver(&site)], b"text");
    fs::set_permissions(&folder, Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn a_folder_is_refused_at_once() {
    let site = Site::of(&[1, 2]);
    fs::create_dir(site.path("copy")).unwrap();
    assert_fails(receiver(&site), "cannot transfer copy: it is a folder");
    assert!(!site.path("copy.part").exists());
}

#[test]
fn the_path_of_a_missing_folder_is_refused_at_once() {
    let site = Site::of(&[1, 2]);
    for path in ["copies/", "copies/.", "copies/.."] {
        let receiver = Process::spawn(site.command(example("transfer")).args(["receive", path]));
        assert_fails(receiver, &format!("cannot transfer {path}: it names a folder"));
        assert!(!site.path("copies.part").exists());
    }
}

#[test]
fn a_pipe_is_neither_read_nor_replaced() {
    let site = Site::of(&[1, 2]);
    assert!(site.command("mkfifo").args(["original", "copy"]).status().unwrap().success());
    assert_fails(sender(&site), "a pipe");
    assert_fails(receiver(&site), "a pipe");
    assert!(fs::metadata(site.path("copy")).unwrap().file_type().is_fifo());
}

#[test]
fn a_link_is_refused_as_the_part() {
    let site = Site::of(&[1, 2]);
    let bystander = site.write("bystander", "precious");
    let part = site.path("copy.part");
    symlink(&bystander, &part).unwrap();
    assert_fails(receiver(&site), "copy.part: it is a folder, a link");
    fs::remove_file(&part).unwrap();
    fs::hard_link(&bystander, &part).unwrap();
    assert_fails(receiver(&site), "copy.part: it is a hard link");
    assert_eq!(fs::read_to_string(bystander).unwrap(), "precious");
}

#[test]
fn a_name_that_is_too_long_for_the_part_is_named_as_the_cause() {
    let site = Site::of(&[1, 2]);
    let name = "n".repeat(255);
    let receiver = Process::spawn(site.command(example("transfer")).args(["receive", &name]));
    assert_fails(receiver, "n.part: File");
}
