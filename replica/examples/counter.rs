//! A counter with a copy on each of three servers.
//!
//! Run this in three terminals, with 1, 2 and 3. Each number that you type is added to the counter:
//!
//! ```sh
//! cargo run -p raft-replica --example counter -- 1
//! ```
//!
//! Then kill any server, continue with the other two, and start it again.

use std::error::Error;
use std::io::{self, Read};

use raft_replica::{Bytes, Config, Entry, Pid, Replica, Snapshot, StateMachine};

#[derive(Default)]
struct Counter(i64);

impl StateMachine for Counter {
    /// Adds the number in the command, and responds with the sum.
    fn apply(&mut self, entry: &Entry) -> Bytes {
        let number = entry.command[..].try_into().map_or(0, i64::from_le_bytes);
        self.0 = self.0.wrapping_add(number);
        self.0.to_string().into()
    }

    fn snapshot(&self) -> Snapshot {
        let sum = self.0;
        Snapshot::new(move |file| file.write_all(&sum.to_le_bytes()))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        let mut sum = [0; 8];
        file.read_exact(&mut sum)?;
        self.0 = i64::from_le_bytes(sum);
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = std::env::args().nth(1).ok_or("which server? Add 1, 2 or 3")?.parse()?;
    let config = Config::load(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/counter.json"))?;
    let directory = std::env::temp_dir().join(format!("counter-{pid}"));
    let replica = Replica::start(&config, pid, directory, Counter::default())?;
    println!("Type a number to add it, or press Enter to see the sum.");
    for line in io::stdin().lines() {
        match line?.trim() {
            "" => match replica.read(|counter| counter.0) {
                Ok(sum) => println!("The sum is {sum}. This server {}.", replica.status()),
                Err(error) => println!("{error}: {}", replica.status()),
            },
            text => match text.parse::<i64>() {
                Ok(number) => match replica.propose(number.to_le_bytes().to_vec()) {
                    Ok(sum) => println!("The sum is {}.", String::from_utf8_lossy(&sum)),
                    Err(error) => println!("{error}: {}", replica.status()),
                },
                Err(_) => println!("{text:?} is not a number."),
            },
        }
    }
    Ok(())
}
