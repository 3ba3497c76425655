//! Where a server finds the others.

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::Pid;

use crate::membership::{Address, Membership};

/// The addresses come from the configuration file and from the log. Either can be out of date: the file if
/// nobody has changed it, and the log if all servers have moved.
///
/// The file counts when a server starts, and changes in the log after that. If the server finds no leader, it
/// tries the other source. Former members stay in the list, so that they learn of their removal.
#[derive(Clone, Debug)]
pub(super) struct Addresses {
    current: BTreeMap<Pid, Address>,
    in_file: BTreeMap<Pid, Address>,
    in_log: BTreeMap<Pid, Address>,
    /// The index of the membership that `in_log` is from.
    index: u64,
    uses_file: bool,
    has_changed: bool,
}

impl Addresses {
    pub(super) fn new(
        in_file: BTreeMap<Pid, Address>,
        membership: &Membership,
        index: u64,
    ) -> Self {
        let (in_log, current) = (membership.addresses.clone(), membership.addresses.clone());
        let mut addresses =
            Self { current, in_file, in_log, index, uses_file: true, has_changed: false };
        addresses
            .in_file
            .clone()
            .into_iter()
            .for_each(|(pid, address)| addresses.set(pid, address));
        addresses.has_changed = addresses.current != addresses.in_file;
        addresses
    }

    /// Sets the address of a server. A former server can have had the same one.
    fn set(&mut self, pid: Pid, address: Address) {
        if self.current.get(&pid) != Some(&address) {
            self.current.retain(|_, other| !address.replaces(other));
            self.current.insert(pid, address);
            self.has_changed = true;
        }
    }

    pub(super) fn current(&self) -> &BTreeMap<Pid, Address> {
        &self.current
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> + '_ {
        self.current.keys().copied()
    }

    /// Returns whether these servers are a majority of those in the file.
    pub(super) fn are_most_of_file(&self, pids: &BTreeSet<Pid>) -> bool {
        2 * self.in_file.keys().filter(|pid| pids.contains(pid)).count() > self.in_file.len()
    }

    /// Takes the changes of a new membership.
    pub(super) fn update(&mut self, membership: &Membership, index: u64) {
        if index == self.index {
            return;
        }
        let before = std::mem::replace(&mut self.in_log, membership.addresses.clone());
        self.index = index;
        for (pid, address) in self.in_log.clone() {
            let is_news = match before.get(&pid) {
                Some(before) => *before != address,
                None => !self.current.contains_key(&pid),
            };
            // A server that catches up reads of former servers, whose urls newer ones have now.
            let is_newer = |(other, known): (&Pid, &Address)| {
                *other != pid && address.replaces(known) && !before.contains_key(other)
            };
            if is_news && !self.current.iter().any(is_newer) {
                self.set(pid, address);
            }
        }
    }

    /// Uses the other source where the two differ.
    pub(super) fn try_others(&mut self) {
        self.uses_file = !self.uses_file;
        let source = if self.uses_file { &self.in_file } else { &self.in_log };
        source.clone().into_iter().for_each(|(pid, address)| self.set(pid, address));
    }

    /// Finds all members again. Call this while the log is up to date: the file may still name a former server
    /// whose url a member has now.
    pub(super) fn find_members(&mut self, membership: &Membership) {
        let missing = membership.members.keys().filter(|pid| !self.current.contains_key(pid));
        for pid in missing.copied().collect::<Vec<_>>() {
            if let Some(address) = self.in_log.get(&pid) {
                self.set(pid, address.clone());
            }
        }
    }

    /// Returns all addresses if they have changed since the last call.
    pub(super) fn take_change(&mut self) -> Option<BTreeMap<Pid, Address>> {
        std::mem::take(&mut self.has_changed).then(|| self.current.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{DiskId, Member, MemberKind};

    fn addresses(urls: &[(u32, &str)]) -> BTreeMap<Pid, Address> {
        let address = |url: &str| Address { url: url.to_owned(), ..Address::default() };
        urls.iter().map(|(pid, url)| (Pid::new(*pid), address(url))).collect()
    }

    fn members(urls: &[(u32, &str)]) -> Membership {
        Membership { addresses: addresses(urls), ..Membership::default() }
    }

    #[test]
    fn the_file_counts_at_the_start_and_the_log_is_the_second_try() {
        let file = addresses(&[(1, "new"), (2, "b")]);
        let mut known = Addresses::new(file, &members(&[(1, "old"), (2, "b"), (3, "c")]), 5);
        assert_eq!(known.take_change(), Some(addresses(&[(1, "new"), (2, "b"), (3, "c")])));
        known.try_others();
        assert_eq!(known.take_change(), Some(addresses(&[(1, "old"), (2, "b"), (3, "c")])));
        known.try_others();
        assert_eq!(known.take_change(), Some(addresses(&[(1, "new"), (2, "b"), (3, "c")])));
    }

    /// The network accepts no list in which two servers have the same url.
    #[test]
    fn a_new_server_takes_the_url_of_a_former_one() {
        for (former, new) in [(3, 4), (4, 3)] {
            let after = addresses(&[(1, "a"), (new, "c")]);
            let mut known = Addresses::new(
                addresses(&[(1, "a"), (former, "c")]),
                &members(&[(1, "a"), (former, "c")]),
                1,
            );
            for index in 2..4 {
                known.update(&members(&[(1, "a"), (new, "c")]), index);
                assert_eq!(known.current(), &after);
            }
            // The server starts again, and its file or its log is out of date.
            let old = [(1, "a"), (former, "c")];
            let mut known = Addresses::new(after.clone(), &members(&old), 1);
            known.update(&members(&old), 2);
            assert_eq!(known.current(), &after);
            known.try_others();
            assert_eq!(known.current(), &addresses(&old));
        }
    }

    #[test]
    fn a_new_server_follows_changes_and_not_old_addresses() {
        let mut known = Addresses::new(addresses(&[(1, "new")]), &Membership::default(), 0);
        known.update(&members(&[(1, "old"), (2, "b")]), 1);
        assert_eq!(known.take_change(), Some(addresses(&[(1, "new"), (2, "b")])));
        known.update(&members(&[(1, "newest"), (3, "b")]), 9);
        assert_eq!(known.take_change(), Some(addresses(&[(1, "newest"), (3, "b")])));
        known.update(&members(&[(1, "newest"), (3, "b")]), 10);
        assert_eq!(known.take_change(), None);
    }

    #[test]
    fn a_new_server_ignores_former_servers_whose_urls_are_used_again() {
        let file = addresses(&[(2, "b"), (3, "a"), (4, "c")]);
        let mut known = Addresses::new(file.clone(), &Membership::default(), 0);
        known.update(&members(&[(1, "a"), (2, "b")]), 1);
        known.update(&members(&[(2, "b"), (3, "a")]), 5);
        assert_eq!(known.current(), &file);
        assert_eq!(known.take_change(), None);
        known.update(&members(&[(2, "b"), (4, "c"), (5, "a")]), 9);
        assert_eq!(known.take_change(), Some(addresses(&[(2, "b"), (4, "c"), (5, "a")])));
    }

    #[test]
    fn an_old_file_hides_a_member_only_until_the_log_is_up_to_date() {
        // Server 4 has replaced server 3, and has its url.
        let mut membership = members(&[(1, "a"), (4, "c")]);
        let member = Member { disk: DiskId(4), kind: MemberKind::Voter };
        membership.members.insert(Pid::new(4), member);
        let mut known = Addresses::new(addresses(&[(1, "a"), (3, "c")]), &membership, 5);
        known.find_members(&membership);
        assert_eq!(known.current(), &membership.addresses);
    }
}
