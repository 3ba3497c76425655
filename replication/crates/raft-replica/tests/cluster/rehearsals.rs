//! Temporary copies that replay a backup.

use std::time::SystemTime;

use raft_replica::backup::{self, Rehearsal, RestoreOptions};
use raft_replica::{Entry, Pid, Replica, RequestId, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::Cluster;

/// Responds with the amount plus the fee of its release. Each charge sets a deadline that the next
/// entry reaches.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Till<const FEE: u64> {
    invoice_due: Option<SystemTime>,
    invoices: u64,
}

impl<const FEE: u64> StateMachine for Till<FEE> {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64, entry: &Entry) -> u64 {
        self.invoice_due = Some(entry.time);
        amount + FEE
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.invoice_due
    }

    fn on_deadline(&mut self, _: &Entry) {
        self.invoice_due = None;
        self.invoices += 1;
    }
}

/// Returns a backup with a charge, its retry and a second charge, and the options that drop all
/// later entries.
fn back_up_two_charges() -> (Vec<u8>, RestoreOptions) {
    let cluster = Cluster::new(1);
    let server = cluster.builder(1).start(Till::<0>::default()).unwrap();
    let id = RequestId::new();
    server.propose_once(id, &10).unwrap();
    server.propose_once(id, &10).unwrap();
    server.propose(&20).unwrap();
    server.propose(&30).unwrap();
    let mut file = Vec::new();
    server.backup(&mut file).unwrap();
    let second_charge = backup::commands(&file[..]).unwrap().nth(2).unwrap().unwrap();
    (file, RestoreOptions::new().before(second_charge.index + 1))
}

fn start_copy<const FEE: u64>(cluster: &Cluster, rehearsal: &Rehearsal) -> Vec<Replica<Till<FEE>>> {
    let (file, options) = back_up_two_charges();
    let restore = options.prepare(&file[..], &cluster.data(1), &cluster.config, Pid::new(1));
    restore.unwrap().commit().unwrap();
    let start = |pid: &Pid| {
        cluster.builder(pid.as_u32()).rehearsal(rehearsal).start(Till::default()).unwrap()
    };
    cluster.config.pids().iter().map(start).collect()
}

/// Returns the checksums of the responses, after the copy applied a command of its own.
fn rehearse<const FEE: u64>(own_amount: u64) -> Vec<u64> {
    let cluster = Cluster::new(1);
    let rehearsal = Rehearsal::new();
    start_copy::<FEE>(&cluster, &rehearsal)[0].propose(&own_amount).unwrap();
    rehearsal.responses().into_iter().map(|(_, checksum)| checksum).collect()
}

#[test]
fn a_rehearsal_records_only_the_responses_to_the_applied_commands_of_the_backup() {
    let responses = rehearse::<0>(1);
    assert_eq!(responses.len(), 2);
    assert_eq!(rehearse::<0>(2), responses);
    assert_ne!(rehearse::<1>(1), responses);
}

#[test]
fn a_copy_runs_the_deadlines_within_its_backup_and_no_later_ones() {
    for size in [1, 3] {
        let cluster = Cluster::new(size);
        let servers = start_copy::<0>(&cluster, &Rehearsal::new());
        for server in &servers {
            // The entry of this command would run the deadline of the second charge.
            server.propose(&1).unwrap();
            assert_eq!(server.read(|till| till.invoices), Ok(1));
        }
    }
}
