//! Finds out whether servers answer.

use std::collections::BTreeMap;

use raft_cluster::Pid;

use super::site::Site;
use crate::testing::cluster::{ReadTicket, Ticket};

/// The requests that each process must answer, by its pid and its start number.
#[derive(Default)]
pub(super) struct TestRequests(BTreeMap<(Pid, u64), Pair>);

#[derive(Clone, Copy)]
struct Pair {
    command: Ticket,
    read: ReadTicket,
}

impl TestRequests {
    /// Begins a command and a read at each new process, and again after a refusal. Returns whether
    /// both completed, and with them all earlier ones.
    pub(super) fn has_answered(&mut self, site: &mut Site, pid: Pid) -> bool {
        if site.cluster.process(pid).is_none() {
            return false;
        }
        let process = (pid, site.cluster.servers[&pid].starts);
        let begin = || Pair { command: site.append(pid, 0), read: site.read(pid) };
        let Pair { command, read } = *self.0.entry(process).or_insert_with(begin);
        let cluster = &site.cluster;
        if cluster.refusal(command).is_some() {
            self.0.remove(&process);
        }
        cluster.outcome(command).is_some() && cluster.is_read_ready(read)
    }
}
