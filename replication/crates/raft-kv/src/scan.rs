//! `SCAN` and `KEYS`, in bounded time and memory.

use crate::keyspace::Keyspace;
use crate::pattern::Pattern;
use crate::reply::{Error, MAX_REPLY_BYTES, Reply};

/// The steps of a [`Pattern`] that one request may take. A page ends after half of them, which
/// leaves the other half for its last key.
const MAX_STEPS: usize = 1 << 26;

/// The visit of a key costs about as much as this many steps of a pattern.
const STEPS_PER_KEY: usize = 8;

pub struct Scan {
    pub cursor: u64,
    /// How many keys to visit.
    pub count: usize,
    /// Is `None` if no key can match.
    pub pattern: Option<Pattern>,
}

/// The matching keys of one part of the keyspace.
struct Page {
    keys: Vec<Reply>,
    /// The cursor of the next page, or 0 at the end.
    next: u64,
}

impl Scan {
    /// Returns the reply to `SCAN`. It visits fewer keys than requested if it reaches a limit.
    pub fn run(&self, keyspace: &Keyspace) -> Result<Reply, Error> {
        let page = self.page(keyspace)?;
        let next = Reply::text(page.next.to_string());
        Ok(Reply::Array(vec![next, Reply::Array(page.keys)]))
    }

    fn page(&self, keyspace: &Keyspace) -> Result<Page, Error> {
        // The rest is for the arrays and the cursor around the keys.
        const MAX_PAGE_BYTES: usize = MAX_REPLY_BYTES - 1_024;

        let mut keys = Vec::new();
        let Some(pattern) = &self.pattern else { return Ok(Page { keys, next: 0 }) };
        let mut bytes = 0;
        let mut steps_left = MAX_STEPS;
        let mut previous = None;
        for (visited, (cursor, key)) in keyspace.keys_from(self.cursor).enumerate() {
            let item = Reply::String(key.clone());
            let is_full = visited >= self.count
                || steps_left < MAX_STEPS / 2
                || bytes + item.size() > MAX_PAGE_BYTES;
            // A page cannot end between keys with the same cursor.
            if is_full && previous.is_some_and(|previous| previous != cursor) {
                return Ok(Page { keys, next: cursor });
            }
            previous = Some(cursor);
            steps_left = steps_left.saturating_sub(STEPS_PER_KEY);
            if pattern.matches(key, &mut steps_left)? {
                bytes += item.size();
                keys.push(item);
            }
        }
        Ok(Page { keys, next: 0 })
    }
}

/// Returns the reply to `KEYS`, which must fit into one page.
pub fn all_keys(pattern: Pattern, keyspace: &Keyspace) -> Result<Reply, Error> {
    let scan = Scan { cursor: 0, count: usize::MAX, pattern: Some(pattern) };
    let page = scan.page(keyspace)?;
    if page.next != 0 {
        return Err(Error::TooManyKeys);
    }
    Ok(Reply::Array(page.keys))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn insert(keyspace: &mut Keyspace, key: impl Into<Bytes>) {
        keyspace.insert(key.into(), Bytes::new(), None);
    }

    #[test]
    fn a_scan_finds_each_key_once_while_others_are_added() {
        let mut keyspace = Keyspace::default();
        let keys: Vec<_> = (10..99).map(|number| format!("key:{number}")).collect();
        for key in &keys {
            insert(&mut keyspace, key.clone());
        }
        let pattern = Pattern::parse(b"key:*").unwrap();
        let mut scan = Scan { cursor: 0, count: 7, pattern: Some(pattern) };
        let mut found = Vec::new();
        loop {
            insert(&mut keyspace, format!("other:{}", scan.cursor));
            let page = scan.page(&keyspace).unwrap();
            assert!(page.keys.len() <= 7);
            found.extend(page.keys);
            scan.cursor = page.next;
            if scan.cursor == 0 {
                break;
            }
        }
        assert_eq!(found.len(), keys.len());
        for key in keys {
            assert!(found.contains(&Reply::text(key)));
        }
    }

    #[test]
    fn a_scan_continues_where_keys_fails() {
        let mut keyspace = Keyspace::default();
        for byte in 0..3 {
            insert(&mut keyspace, vec![byte; MAX_REPLY_BYTES / 3]);
        }
        assert_eq!(all_keys(Pattern::all(), &keyspace), Err(Error::TooManyKeys));

        let mut scan = Scan { cursor: 0, count: usize::MAX, pattern: Some(Pattern::all()) };
        let first = scan.page(&keyspace).unwrap();
        assert_eq!(first.keys.len(), 2);
        scan.cursor = first.next;
        let second = scan.page(&keyspace).unwrap();
        assert_eq!(second.keys.len(), 1);
        assert_eq!(second.next, 0);
    }
}
