//! Checks that each message arrives once and in order.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use raft_cluster::Pid;

#[derive(Default)]
pub struct Audit {
    /// The messages between each pair of servers, keyed first by recipient and then by sender.
    links: BTreeMap<Pid, BTreeMap<Pid, Link>>,
    redelivered: usize,
}

#[derive(Default)]
struct Link {
    /// The texts of the messages, in the order in which they were sent. No two are equal, so a text
    /// identifies its message.
    sent: Vec<String>,
    received: usize,
    /// Whether the next message may be a duplicate. A recipient that is killed and restarted gets
    /// the messages again that it had received but not yet acknowledged.
    may_rewind: bool,
}

impl Audit {
    /// Records that server `from` has broadcast `text` to the other servers of `cluster`.
    pub fn sent(&mut self, from: Pid, cluster: &[Pid], text: &str) {
        for &to in cluster.iter().filter(|&&to| to != from) {
            self.links.entry(to).or_default().entry(from).or_default().sent.push(text.into());
        }
    }

    pub fn received(&mut self, from: Pid, to: Pid, text: &str) -> Result<()> {
        let link = self.links.entry(to).or_default().entry(from).or_default();
        let earliest = if link.may_rewind { 0 } else { link.received };
        link.may_rewind = false;
        let is_text = |&index: &usize| link.sent.get(index).is_some_and(|sent| sent == text);
        let Some(index) = (earliest..=link.received).find(is_text) else {
            bail!("server {to} has received {text:?} from server {from} twice or out of order");
        };
        self.redelivered += link.received - index;
        link.received = index + 1;
        Ok(())
    }

    pub fn killed(&mut self, pid: Pid) {
        for link in self.links.entry(pid).or_default().values_mut() {
            link.may_rewind = true;
        }
    }

    /// Returns how many messages to a server are still in flight.
    pub fn pending(&self, to: Pid) -> usize {
        let links = self.links.get(&to).into_iter().flat_map(BTreeMap::values);
        links.map(|link| link.sent.len() - link.received).sum()
    }

    pub fn summary(&self) -> String {
        let links = self.links.values().flat_map(BTreeMap::values);
        let total: usize = links.map(|link| link.received).sum();
        match self.redelivered {
            0 => format!("All {total} messages arrived in order, and exactly once."),
            count => format!(
                "All {total} messages arrived in order. The killed process had not acknowledged \
                 {count} of them, so its successor received them too."
            ),
        }
    }
}

#[test]
fn messages_may_repeat_only_right_after_a_restart() {
    // Sends "a", "b" and "c", and then replays `history`: a letter is a message that arrives, and
    // `!` means that the recipient is killed and restarted. Returns the numbers of pending and of
    // redelivered messages, or `None` if the audit rejects the history.
    let check = |history: &str| {
        let mut audit = Audit::default();
        let from = Pid::new(1);
        let to = Pid::new(2);
        for text in ["a", "b", "c"] {
            audit.sent(from, &[to], text);
        }
        for step in history.split(' ') {
            match step {
                "!" => audit.killed(to),
                text => audit.received(from, to, text).ok()?,
            }
        }
        Some((audit.pending(to), audit.redelivered))
    };
    assert_eq!(check("a b"), Some((1, 0)));
    assert_eq!(check("a b ! c"), Some((0, 0)));
    assert_eq!(check("a b ! a b c"), Some((0, 2)));
    for wrong in ["b", "x", "a a", "a c", "a b c c", "a ! c", "a b ! a c", "a b ! c b"] {
        assert_eq!(check(wrong), None, "{wrong}");
    }
}
