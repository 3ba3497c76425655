//! Readers of a feed.

use super::*;
use crate::machine::{CursorGone, EventId};
use crate::tests::journal::{Command, Journal, Labelled, Record, read_feed};

/// Appends an event for each command, and returns the last id.
fn append(cluster: &mut Cluster<Journal<1>>, commands: [u64; 2]) -> EventId {
    for id in commands {
        let ticket = cluster
            .propose(ONE, Command::AppendLabelled(Labelled { id, tags: Vec::new(), label: None }));
        assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
    }
    cluster.run(seconds(1));
    read_feed(cluster, ONE, EventId::START).last
}

fn events(
    cluster: &Cluster<Journal<1>>,
    server: Pid,
    cursor: EventId,
) -> Result<Vec<u64>, CursorGone> {
    let events = read_feed(cluster, server, cursor).events?;
    Ok(events.into_iter().map(|(_, command)| command).collect())
}

#[test]
fn after_a_restore_only_the_cursors_within_the_backup_continue() {
    let record = Record::default();
    let mut cluster = Cluster::new(3, 1, Journal::<1>::factory(&record));
    let in_backup = append(&mut cluster, [1, 2]);
    let backup = cluster.backup(ONE).unwrap();
    let undone = append(&mut cluster, [3, 4]);

    record.lock().clear();
    cluster.rebuild(&file(ALL), ONE, &backup);
    for server in ALL {
        cluster.start(server);
    }
    // A counter would give these events the numbers of the undone ones.
    let last = append(&mut cluster, [5, 6]);
    cluster.run(seconds(5));

    assert!(last > undone);
    for server in ALL {
        assert_eq!(events(&cluster, server, in_backup), Ok(vec![5, 6]));
        assert_eq!(events(&cluster, server, undone), Err(CursorGone));
        assert_eq!(events(&cluster, server, last), Ok(vec![]));
    }
}
