//! Records the numbered messages that the servers broadcast, and audits their delivery.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    from: u32,
    to: u32,
}

/// The messages of all servers. A server's numbers continue across its restarts.
#[derive(Default)]
pub(super) struct Traffic {
    /// The servers that must receive the messages that are sent from now on.
    recipients: Vec<u32>,
    sent: BTreeMap<u32, u64>,
    promised: BTreeMap<Link, Vec<u64>>,
    received: BTreeMap<Link, Vec<u64>>,
}

/// The number of the last message that has been promised on each link.
pub(super) struct Mark(BTreeMap<Link, u64>);

impl Traffic {
    pub(super) fn promise_delivery_to(&mut self, pids: &[u32]) {
        self.recipients = pids.to_vec();
    }

    /// Returns the number of the next message of a server, which the caller must send.
    pub(super) fn next_number(&mut self, from: u32) -> u64 {
        let number = self.sent.entry(from).or_default();
        *number += 1;
        for &to in &self.recipients {
            if to != from {
                self.promised.entry(Link { from, to }).or_default().push(*number);
            }
        }
        *number
    }

    pub(super) fn receive(&mut self, from: u32, to: u32, number: u64) {
        self.received.entry(Link { from, to }).or_default().push(number);
    }

    /// Marks the messages that these servers have sent to each other so far.
    pub(super) fn mark(&self, pids: &[u32]) -> Mark {
        let mut last = BTreeMap::new();
        for (link, promised) in &self.promised {
            if pids.contains(&link.from) && pids.contains(&link.to) {
                last.insert(*link, *promised.last().unwrap());
            }
        }
        let links = pids.len() * pids.len().saturating_sub(1);
        assert_eq!(last.len(), links, "some of {pids:?} have sent nothing to each other");
        Mark(last)
    }

    pub(super) fn has_reached(&self, mark: &Mark) -> bool {
        mark.0.iter().all(|(link, number)| self.received_on(*link).last() >= Some(number))
    }

    /// Checks that each promised message has arrived, and that all have arrived once and in order.
    pub(super) fn audit(&self) {
        for (link, received) in &self.received {
            let disorder = received.windows(2).find(|pair| pair[0] >= pair[1]);
            assert_eq!(disorder, None, "{link:?} has repeated or reordered a message");
        }
        for (link, promised) in &self.promised {
            let received = self.received_on(*link);
            let is_lost = |number: &&u64| received.binary_search(number).is_err();
            let lost: Vec<_> = promised.iter().filter(is_lost).collect();
            assert!(lost.is_empty(), "{link:?} has lost the messages {lost:?}");
        }
    }

    fn received_on(&self, link: Link) -> &[u64] {
        self.received.get(&link).map_or(&[], Vec::as_slice)
    }
}
