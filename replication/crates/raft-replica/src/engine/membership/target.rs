//! Validates and sets the *target*, which is the list of servers that the cluster should have, and
//! revokes the keys that a new target drops.
//!
//! A server stops accepting a revoked key as soon as the revoking entry is in its log, even if that
//! entry is not committed. Keys are therefore retired in two steps. One entry drops the key from
//! the server list, and only after that entry is committed does a second entry revoke the key. With
//! a single step, an entry that is never committed could lock a server out.

use raft_cluster::Pid;

use crate::machine::Sessions;
use crate::membership::{Address, Key, Membership, Servers, listed_voters};
use crate::status::ReconfigureError;

/// Validates a new target, the list of servers that the cluster should have. The server on which
/// the operator called `reconfigure` runs this check before it contacts the leader, so a refused
/// change has no effect.
pub(in crate::engine) fn check(
    current: &Membership,
    sessions: &Sessions,
    servers: &Servers,
) -> Result<(), ReconfigureError> {
    if !current.members.values().any(|member| servers.contains_key(&member.pid)) {
        return Err(ReconfigureError::NoMemberStays);
    }
    if listed_voters(servers).next().is_none() {
        return Err(ReconfigureError::NoVoters);
    }
    for (&pid, address) in servers {
        if !address.keys.iter().all(|key| is_usable(current, pid, key)) {
            return Err(ReconfigureError::KeyReused(pid));
        }
        let Some(id) = current.member_at(pid) else { continue };
        let Some(before) = current.address(pid) else { continue };
        let keeps_key = match sessions.of(id).and_then(|session| session.key.as_ref()) {
            Some(key) if before.keys.contains(key) => address.keys.contains(key),
            _ => address.keys.is_superset(&before.keys),
        };
        if !keeps_key {
            return Err(ReconfigureError::KeyInUse(pid));
        }
    }
    Ok(())
}

/// Returns the membership with a new target.
pub(in crate::engine) fn with_target(current: &Membership, target: Servers) -> Membership {
    let mut next = successor(current);
    next.leaving.clear();
    for (pid, before) in current.addresses() {
        match target.get(&pid) {
            Some(after) if after.keys.is_superset(&before.keys) => {}
            Some(_) => {
                next.former_keys.insert(pid, before.keys.clone());
            }
            None => {
                next.leaving.insert(pid, before.clone());
            }
        }
    }
    next.target = target;
    next
}

/// Returns the next membership, which revokes the keys that the last change dropped from the server
/// list. Returns `None` if the last change dropped no keys.
pub(super) fn with_revocations(current: &Membership) -> Option<Membership> {
    (!current.former_keys.is_empty()).then(|| successor(current))
}

/// Returns the next membership, which forgets the addresses of the servers that have been removed
/// from the cluster, and revokes their keys. Returns `None` if there are no such servers.
///
/// This is a separate step after the removal, because the member that is being removed may be the
/// leader. The other servers must keep accepting that member's packets until the removal is
/// committed.
pub(super) fn without_departed(current: &Membership) -> Option<Membership> {
    departed(current).next()?;
    let mut next = successor(current);
    for (pid, address) in departed(current) {
        next.leaving.remove(pid);
        next.revoked.extend(address.keys.iter().cloned());
    }
    Some(next)
}

/// Returns the next membership, in which the servers without keys get their keys from the
/// configuration file. Returns `None` if no server gets a key.
pub(super) fn with_first_keys(current: &Membership, file: &Servers) -> Option<Membership> {
    let mut changed = Servers::new();
    for (&pid, address) in &current.target {
        let Some(Address { keys, .. }) = file.get(&pid) else { continue };
        let lacks_keys = address.keys.is_empty() && !keys.is_empty();
        if lacks_keys && keys.iter().all(|key| is_usable(current, pid, key)) {
            changed.insert(pid, Address { keys: keys.clone(), ..address.clone() });
        }
    }
    if changed.is_empty() {
        return None;
    }
    let mut target = current.target.clone();
    target.extend(changed);
    Some(with_target(current, target))
}

/// Returns a copy of `current` as the starting point for the next membership. The copy has the next
/// version number, and revokes the keys that `current` dropped from the server list. The caller
/// must ensure that `current` is committed.
fn successor(current: &Membership) -> Membership {
    let mut next = current.clone();
    next.version = current.version.wrapping_add(1);
    next.former_keys.clear();
    next.revoked.extend(dropped_keys(current).cloned());
    next
}

fn dropped_keys(current: &Membership) -> impl Iterator<Item = &Key> {
    current.former_keys.values().flatten().filter(|key| current.owner(key).is_none())
}

/// Returns the servers that have been removed as members, but whose addresses are still in
/// `leaving`.
fn departed(current: &Membership) -> impl Iterator<Item = (&Pid, &Address)> {
    current.leaving.iter().filter(|(pid, _)| current.member_at(**pid).is_none())
}

/// Returns whether a new target may list `key` for the server `pid`. The key must be neither
/// revoked nor owned by another server. It is also refused if it is about to be revoked, because it
/// was dropped from the server list or its server was removed. Some server may already have the
/// uncommitted revocation in its log, and would reject the key.
fn is_usable(current: &Membership, pid: Pid, key: &Key) -> bool {
    let is_dropped = dropped_keys(current).any(|dropped| dropped == key);
    let is_departed = departed(current).any(|(_, address)| address.keys.contains(key));
    let is_taken = current.owner(key).is_some_and(|owner| owner != pid);
    !current.revoked.contains(key) && !is_dropped && !is_departed && !is_taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{keyed, keys, reached};
    use crate::entry::{OpenSession, Payload};
    use crate::id::{MemberId, SessionId};

    const TWO: Pid = Pid::new(2);

    /// Checks new keys for servers whose current keys are "a" and "bc". Server 2 uses `used`, and
    /// "r" is revoked.
    fn check_keys(used: Option<&str>, next: &[&str]) -> Result<(), ReconfigureError> {
        let current = Membership { revoked: keys("r"), ..reached(keyed(&["a", "bc"])) };
        let session = SessionId { member: MemberId(2), nonce: 0 };
        let key = used.map(|key| Key(key.into()));
        let open = OpenSession { key, ..OpenSession::of(session, None) };
        let mut sessions = Sessions::default();
        sessions.apply(&Payload::Membership(current.clone().into()));
        sessions.apply(&Payload::OpenSession(open.into()));
        check(&current, &sessions, &keyed(next))
    }

    #[test]
    fn a_remaining_member_keeps_the_key_that_it_uses() {
        assert_eq!(check_keys(Some("b"), &["a", "c"]), Err(ReconfigureError::KeyInUse(TWO)));
        assert_eq!(check_keys(Some("c"), &["a", "c"]), Ok(()));
        assert_eq!(check_keys(Some("b"), &["a"]), Ok(()));
    }

    #[test]
    fn a_member_keeps_all_keys_if_its_session_names_none_of_them() {
        for used in [None, Some("x")] {
            assert_eq!(check_keys(used, &["a", "cx"]), Err(ReconfigureError::KeyInUse(TWO)));
            assert_eq!(check_keys(used, &["a", "bc"]), Ok(()));
        }
    }

    #[test]
    fn revoked_keys_and_keys_of_others_are_refused() {
        for keys in ["br", "ba"] {
            assert_eq!(check_keys(Some("b"), &["a", keys]), Err(ReconfigureError::KeyReused(TWO)));
        }
    }

    #[test]
    fn a_key_is_revoked_one_step_after_its_drop_or_after_the_removal_of_its_server() {
        let dropping = with_target(&reached(keyed(&["ab", "c"])), keyed(&["b"]));
        assert_eq!(dropping.version, 1);
        assert_eq!(dropping.revoked, keys(""));
        let mut revoking = with_revocations(&dropping).unwrap();
        assert_eq!(revoking.version, 2);
        assert_eq!(revoking.revoked, keys("a"));
        assert_eq!(with_revocations(&revoking), None);
        assert_eq!(without_departed(&revoking), None);
        revoking.members.remove(&MemberId(2));
        let last = without_departed(&revoking).unwrap();
        assert_eq!(last.version, 3);
        assert_eq!(last.revoked, keys("ac"));
        assert_eq!(last.leaving, Servers::new());
    }

    #[test]
    fn a_key_that_the_next_step_revokes_is_refused_already() {
        let mut current = with_target(&reached(keyed(&["ab", "c"])), keyed(&["b"]));
        current.members.remove(&MemberId(2));
        let check = |keys| check(&current, &Sessions::default(), &keyed(keys));
        assert_eq!(check(&["ab"]), Err(ReconfigureError::KeyReused(Pid::new(1))));
        assert_eq!(check(&["b", "c"]), Err(ReconfigureError::KeyReused(TWO)));
        assert_eq!(check(&["b", "d"]), Ok(()));
    }

    #[test]
    fn the_file_gives_usable_keys_only_to_servers_without_any() {
        let file = keyed(&["x", "b", "a", ""]);
        let next = with_first_keys(&reached(keyed(&["a", "", "", ""])), &file).unwrap();
        assert_eq!(next.target, keyed(&["a", "b", "", ""]));
        assert_eq!(with_first_keys(&next, &file), None);
    }
}
