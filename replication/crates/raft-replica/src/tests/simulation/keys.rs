//! Checks which keys a server accepts from its peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_cluster::Pid;

use super::Journals;
use crate::engine::packet::Packet;
use crate::id::SessionId;
use crate::membership::{Key, Membership};

/// How many keys the transport accepts for one peer.
const MAX_KEYS: usize = 2;

#[derive(Default)]
pub(super) struct Keys {
    /// The processes that have once had all committed entries.
    caught_up: BTreeSet<SessionId>,
}

impl Keys {
    /// Checks a process that takes part in its cluster. `committed` maps each version to its
    /// membership.
    pub(super) fn check(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        packets: &[(Pid, Packet)],
        committed: &[Arc<Membership>],
    ) {
        let process = cluster.process(pid).unwrap();
        let engine = &process.parts.engine;
        let latest = engine.raft().log().membership();
        if process.key.is_none() {
            return;
        }
        for (_, forwarded) in packets.iter().filter(|(_, packet)| packet.from.pid != pid) {
            assert!(
                !forwarded.relayed_keys.is_empty(),
                "the relay {pid} hides the key of a sender"
            );
        }
        if engine.raft().is_caught_up() {
            self.caught_up.insert(engine.session());
        }
        let trusts_file = !self.caught_up.contains(&engine.session());
        let previous = (latest.version as usize).checked_sub(1).and_then(|it| committed.get(it));

        for (&peer, address) in &process.peers {
            let accepted = &address.keys;
            assert!(accepted.is_disjoint(&latest.revoked), "server {pid} accepts a revoked key");
            // The usual case passes the checks below, which would take a sixth of the simulation's
            // time.
            let agrees = |it: &Membership| it.address(peer).is_some_and(|it| it.keys == *accepted);
            if agrees(latest) && previous.is_none_or(|previous| agrees(previous)) {
                continue;
            }
            let listed = keys_of(latest, peer);
            if listed.is_empty() {
                continue;
            }
            // An entry that is never committed must lock no server out.
            let before = previous.map(|previous| keys_of(previous, peer)).unwrap_or_default();
            let mut possible: BTreeSet<&Key> = listed.union(&before).copied().collect();
            if trusts_file {
                possible.extend(process.file.get(&peer).into_iter().flat_map(|file| &file.keys));
            }
            let required = match possible.len() {
                0..=MAX_KEYS => listed.union(&before).copied().collect(),
                _ if trusts_file => BTreeSet::new(),
                _ => before,
            };
            let unlisted = accepted.iter().find(|key| !possible.contains(key));
            assert_eq!(unlisted, None, "server {pid} accepts an unlisted key of server {peer}");
            let rejected = required.into_iter().find(|key| !accepted.contains(*key));
            assert_eq!(rejected, None, "server {pid} rejects a valid key of server {peer}");
        }
    }
}

fn keys_of(membership: &Membership, pid: Pid) -> BTreeSet<&Key> {
    membership.address(pid).into_iter().flat_map(|address| &address.keys).collect()
}
