//! A lock service with leases, waiting and fencing tokens.
//!
//! Run this in three terminals, with 1, 2 and 3. Type `lock printer` in two of them, and then
//! `unlock printer`:
//!
//! ```sh
//! cargo run --release -p raft-replica --example locks -- 1
//! ```
//!
//! If you kill the holder instead, the other server gets the lock when the lease ends.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::{Duration, SystemTime};
use std::{env, io};

use raft_replica::{Config, Entry, Pid, Replica, StateMachine};
use serde::{Deserialize, Serialize};

const LEASE: Duration = Duration::from_secs(30);

/// A fencing token. Each holder gets a higher one, so a resource can reject a former holder that is
/// still working.
type Token = u64;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Locks {
    held: BTreeMap<String, Lease>,
    /// The same locks, ordered by the end of their lease.
    by_end: BTreeSet<(SystemTime, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Lease {
    token: Token,
    end: SystemTime,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Acquire(String),
    Renew(String, Token),
    Release(String, Token),
}

impl StateMachine for Locks {
    type Command = Command;
    /// The token of the lease, or `None` if the command was refused.
    type Response = Option<Token>;

    fn apply(&mut self, command: Command, entry: &Entry) -> Option<Token> {
        match command {
            Command::Acquire(name) if self.held.contains_key(&name) => None,
            Command::Acquire(name) => Some(self.grant(name, entry.index, entry.time)),
            Command::Renew(name, token) => {
                self.release(&name, token)?;
                Some(self.grant(name, token, entry.time))
            }
            Command::Release(name, token) => self.release(&name, token),
        }
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Release(..))
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.by_end.first().map(|(end, _)| *end)
    }

    fn on_deadline(&mut self, entry: &Entry) {
        while let Some((_, name)) = self.by_end.first().filter(|(end, _)| *end <= entry.time) {
            self.held.remove(name);
            self.by_end.pop_first();
        }
    }
}

impl Locks {
    fn grant(&mut self, name: String, token: Token, now: SystemTime) -> Token {
        let end = now + LEASE;
        self.by_end.insert((end, name.clone()));
        self.held.insert(name, Lease { token, end });
        token
    }

    fn release(&mut self, name: &str, token: Token) -> Option<Token> {
        let lease = self.held.get(name).filter(|lease| lease.token == token)?;
        self.by_end.remove(&(lease.end, name.to_owned()));
        self.held.remove(name);
        Some(token)
    }
}

/// Blocks until this thread holds the lock.
fn lock(replica: &Replica<Locks>, name: &str) -> Result<Token, Box<dyn Error>> {
    loop {
        replica.wait_for(Duration::MAX, |locks| (!locks.held.contains_key(name)).then_some(()))?;
        // Another waiter may be faster.
        if let Some(token) = replica.propose(&Command::Acquire(name.to_owned()))? {
            return Ok(token);
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = env::args().nth(1).ok_or("which server? Add 1, 2 or 3")?.parse()?;
    let config = Config::load(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/config.json"))?;
    let directory = env::temp_dir().join(format!("locks-{pid}"));
    let replica = Replica::start(&config, pid, directory, Locks::default())?;
    println!("Type `lock NAME`, `renew NAME` or `unlock NAME`.");
    let mut tokens = BTreeMap::new();
    for line in io::stdin().lines() {
        let line = line?;
        let (verb, name) = line.split_once(' ').unwrap_or_default();
        let result = match (verb, tokens.get(name)) {
            ("lock", _) => Some(lock(&replica, name)?),
            ("renew", Some(&token)) => replica.propose(&Command::Renew(name.to_owned(), token))?,
            ("unlock", Some(&token)) => {
                replica.propose(&Command::Release(name.to_owned(), token))?
            }
            _ => None,
        };
        if let Some(token) = result {
            tokens.insert(name.to_owned(), token);
            println!("Done, with token {token}.");
        } else {
            println!("You do not hold that lock. Type `lock NAME`.");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_replica::testing::{Cluster, Failure, Rng, Simulation};

    use super::*;

    fn command(locks: &Locks, random: &mut Rng) -> Command {
        let name = random.char('a'..='c').to_string();
        let token = match locks.held.get(&name) {
            Some(lease) if random.bool() => lease.token,
            _ => 0,
        };
        match random.u8(..3) {
            0 => Command::Acquire(name),
            1 => Command::Renew(name, token),
            _ => Command::Release(name, token),
        }
    }

    #[test]
    fn all_copies_agree() -> Result<(), Failure> {
        Simulation::new(Locks::default, command)
            .invariant("each lease has one end", |locks| locks.held.len() == locks.by_end.len())
            .seeds(0..50)
            .run()
    }

    #[test]
    fn the_lock_of_a_dead_holder_passes_on_with_a_higher_token() {
        let acquire = |cluster: &mut Cluster<Locks>, pid| {
            let ticket = cluster.propose(Pid::new(pid), Command::Acquire("printer".to_owned()));
            cluster.wait(ticket).unwrap()
        };
        let mut cluster = Cluster::new(3, 1, Locks::default);
        let first = acquire(&mut cluster, 1).unwrap();
        cluster.kill(Pid::new(1));
        assert_eq!(acquire(&mut cluster, 2), None);
        cluster.run(LEASE);
        assert!(acquire(&mut cluster, 2).unwrap() > first);
    }
}
