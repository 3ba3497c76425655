//! Whose directory it is, and how one member follows another.

use super::*;
use crate::storage::{DiskFault, Standing, record};

#[test]
fn a_member_retires_on_a_full_disk() {
    let (disk, mut server) = Server::with_data();
    disk.use_copy_on_write();
    disk.limit_space(Some(0));
    server.wal.retire().unwrap();
    disk.cut_power(|_| false);
    disk.limit_space(None);
    let found = restart(&disk);
    assert!(found.member != FIRST && found.is_join_only);
    assert_eq!(found.corruption, None);
    assert_eq!(found.entries, []);
}

#[test]
fn the_change_to_a_new_member_survives_a_crash_at_any_operation() {
    for missing in ["identity".into(), segment(2)] {
        let (corrupted, _) = Server::with_data();
        corrupted.remove(&missing);
        let complete = corrupted.copy();
        open(complete.start_process(), &owner(999)).unwrap();
        for change in 0..complete.changes() {
            for power_cut in POWER_CUTS {
                let disk = corrupted.copy();
                disk.inject(change, DiskFault::Crash);
                assert!(open(disk.start_process(), &owner(999)).is_err());
                if let Some(survives) = power_cut {
                    disk.cut_power(survives);
                }
                let found = restart(&disk);
                assert!(found.member != FIRST && found.is_join_only);
                assert_eq!(disk.names().len(), complete.names().len());
                disk.cut_power(|_| false);
                assert_eq!(restart(&disk).member, found.member);
                assert!(
                    contents(&disk, &FIRST.to_string()) == contents(&corrupted, &FIRST.to_string())
                );
            }
        }
    }
}

#[test]
fn repeated_crashes_of_the_first_start_are_not_corruption() {
    for seed in 0..500 {
        let disk = SimulatedDisk::new(256);
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..4 {
            disk.inject(disk.changes() + random.u64(..20), DiskFault::Crash);
            assert!(matches!(Server::start(&disk), Ok(_) | Err(OpenError::Io(_))), "seed {seed}");
            disk.cancel_faults();
            disk.cut_power_at_random(&mut random);
        }
        assert!(!restart(&disk).is_join_only, "seed {seed}");
    }
}

#[test]
fn former_files_stay_until_the_promotion_in_their_cluster() {
    for missing in ["identity".into(), Name::Notes.of(FIRST), segment(1)] {
        let (disk, _) = Server::with_data();
        disk.remove(&missing);
        let count = || contents(&disk, &FIRST.to_string()).len();
        // The files also outlast a further member.
        let (mut further, _) = Server::start(&disk).unwrap();
        further.wal.retire().unwrap();
        for (cluster, left) in [(ClusterId(8), count()), (CLUSTER, 0)] {
            let (mut server, _) = Server::start(&disk).unwrap();
            server.run_maintenance().unwrap();
            server.wal.delete_former_files(cluster);
            server.run_maintenance().unwrap();
            assert_eq!(count(), left);
        }
        let found = restart(&disk);
        assert!(found.is_join_only && found.corruption.is_none());
    }
}

/// The former member had voted in another cluster while its log was empty. The votes fill more than
/// a segment.
#[test]
fn former_files_belong_to_the_cluster_of_their_last_batch() {
    let (disk, mut server) = Server::new(1024);
    for term in 1..=25 {
        server.wal.write(ClusterId(8), voted(term, 2), &[]).unwrap();
    }
    server.wal.write(CLUSTER, voted(25, 2), &entries(1, [1])).unwrap();
    disk.remove(&Name::Notes.of(FIRST));
    for (cluster, is_deleted) in [(ClusterId(8), false), (CLUSTER, true)] {
        let (mut server, _) = Server::start(&disk).unwrap();
        server.wal.delete_former_files(cluster);
        server.run_maintenance().unwrap();
        assert_eq!(contents(&disk, &FIRST.to_string()).is_empty(), is_deleted);
    }
}

#[test]
fn an_outdated_note_does_not_decide_the_cluster_of_former_files() {
    let (disk, mut server) = Server::new(1024);
    server.wal.write(ClusterId(8), voted(1, 2), &[]).unwrap();
    server.run_maintenance().unwrap();
    server.wal.write(CLUSTER, voted(1, 2), &entries(1, [1])).unwrap();
    server.wal.retire().unwrap();
    for (cluster, is_deleted) in [(ClusterId(8), false), (CLUSTER, true)] {
        let (mut server, _) = Server::start(&disk).unwrap();
        server.wal.delete_former_files(cluster);
        server.run_maintenance().unwrap();
        assert_eq!(contents(&disk, &FIRST.to_string()).is_empty(), is_deleted);
    }
}

#[test]
fn former_files_stay_while_read_errors_hide_their_cluster() {
    let (disk, _) = Server::with_data();
    disk.make_unreadable(&Name::Notes.of(FIRST), 0);
    let (mut server, found) = Server::start(&disk).unwrap();
    assert_ne!(found.member, FIRST);
    disk.fail_all_reads();
    server.wal.delete_former_files(CLUSTER);
    server.run_maintenance().unwrap();
    assert!(!contents(&disk, &FIRST.to_string()).is_empty());

    // The segments name the cluster too.
    disk.cancel_faults();
    server.run_maintenance().unwrap();
    assert!(contents(&disk, &FIRST.to_string()).is_empty());
}

#[test]
fn an_old_identity_does_not_revive_a_former_member() {
    let (disk, _) = Server::with_data();
    let identity = disk.content("identity").unwrap();
    disk.remove("identity");
    assert!(matches!(open(disk.start_process(), &owner(FIRST.0)), Err(OpenError::Io(_))));
    let second = restart(&disk).member;
    disk.put("identity", &identity);
    assert!(![FIRST, second].contains(&restart(&disk).member));
}

#[test]
fn inspect_returns_the_most_up_to_date_member_of_the_current_cluster() {
    assert!(matches!(inspect(SimulatedDisk::new(0).start_process()), Err(OpenError::Empty(_))));
    for (cluster, last, is_former) in
        [(CLUSTER, 14, true), (CLUSTER, 15, false), (ClusterId(8), 1, false)]
    {
        let (disk, mut server) = Server::with_data();
        server.wal.retire().unwrap();
        let (mut server, _) = Server::start(&disk).unwrap();
        server.wal.write(cluster, voted(1, 2), &entries(1, 1..=last)).unwrap();
        let found = inspect(disk.start_process()).unwrap();
        assert_eq!(found.recovered.member == FIRST, is_former);
        assert_eq!(found.standing, if is_former { Standing::Retired } else { Standing::Current });
        assert_eq!(read_snapshot(&found.snapshots, at(1, 2)).is_ok(), is_former);
    }
}

/// Returns a directory with the long log of a former cluster. Its current member stores these
/// entries of another one.
fn with_former_cluster(entries: &[LogEntry]) -> (SimulatedDisk, Server, MemberId) {
    let (disk, mut former) = Server::with_data();
    former.wal.retire().unwrap();
    let (mut server, found) = Server::start(&disk).unwrap();
    server.wal.write(ClusterId(8), voted(1, 2), entries).unwrap();
    server.run_maintenance().unwrap();
    (disk, server, found.member)
}

#[test]
fn inspect_ignores_a_former_cluster_although_the_current_member_has_no_entries() {
    let (waiting, _, member) = with_former_cluster(&[]);
    let (corrupted, ..) = with_former_cluster(&entries(1, [1]));
    corrupted.remove(&Name::Segment(1).of(member));
    for disk in [waiting, corrupted] {
        let found = inspect(disk.start_process()).unwrap().recovered;
        assert_eq!(found.member, member);
        assert_eq!(found.entries, []);
    }
}

#[test]
fn inspect_does_not_guess_which_cluster_is_the_latest() {
    let (without_identity, _, member) = with_former_cluster(&entries(1, [1]));
    without_identity.remove("identity");
    let (with_third_member, mut server, _) = with_former_cluster(&entries(1, [1]));
    server.wal.retire().unwrap();
    restart(&with_third_member);
    for disk in [without_identity, with_third_member] {
        let error = inspect(disk.start_process()).unwrap_err();
        assert!(error.to_string().contains(&member.to_string()), "{error}");
        // The message advises this.
        let copy = SimulatedDisk::new(1024);
        for (name, content) in contents(&disk, &member.to_string()) {
            copy.put(&name, &content);
        }
        assert_eq!(inspect(copy.start_process()).unwrap().recovered.entries, entries(1, [1]));
    }
}

#[test]
fn the_directory_of_another_server_or_cluster_is_rejected() {
    let (disk, _) = Server::with_data();
    let open =
        |owner: &Owner| open(disk.start_process(), owner).map(|opened| opened.recovered.member);
    let other = open(&Owner { pid: Pid::new(2), ..owner(1) });
    assert!(matches!(other, Err(OpenError::OtherServer { found: PID, .. })));
    let renamed = Owner { cluster_name: Some("other".into()), ..owner(1) };
    let Err(OpenError::OtherCluster { path, .. }) = open(&renamed) else { panic!() };
    // The message advises this.
    disk.remove(path.to_str().unwrap());
    assert_eq!(open(&renamed).unwrap(), FIRST);
    assert!(matches!(open(&owner(1)), Err(OpenError::OtherCluster { .. })));
}

#[test]
fn a_later_format_and_a_foreign_identity_are_rejected_unchanged() {
    let version = record::to_vec(&2_u32, 0);
    let newer = [&b"RAFT#DIR"[..], &version].concat();
    for (content, text) in [(newer, "format 2"), (b"a key".into(), "move it")] {
        let disk = SimulatedDisk::new(1024);
        disk.put("identity", &content);
        let error = open(disk.start_process(), &owner(1)).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
        assert_eq!(disk.changes(), 0);
    }
}

#[test]
fn foreign_files_are_kept() {
    let disk = SimulatedDisk::new(1024);
    let names = ["20261224.log", "0-1.log", "config.json.new", "cafe.new", "5-1.snapshot", "lock"];
    for name in names {
        disk.put(name, b"text");
    }
    let (mut server, found) = Server::start(&disk).unwrap();
    assert!(!found.is_join_only);
    server.wal.retire().unwrap();
    let (mut server, _) = Server::start(&disk).unwrap();
    server.do_action(&Action::Receive(at(2, 9))).unwrap();
    server.wal.delete_former_files(CLUSTER);
    server.run_maintenance().unwrap();
    assert!(names.iter().all(|name| disk.content(name).unwrap() == b"text"));
}
