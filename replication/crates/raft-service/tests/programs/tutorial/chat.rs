use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use raft_service::Worker;
use raft_service::raft_replica::EventId;

use super::board::{Board, Command};

pub fn deliver(worker: &Worker<Board>) {
    let oldest = |board: &Board| board.outbox.iter().next().map(|(id, text)| (id, text.clone()));
    while let Some((id, text)) = worker.wait_as_leader(oldest) {
        if let Err(error) = announce(id, &text) {
            eprintln!("cannot send message {id}: {error}");
            worker.pause(Duration::from_secs(1));
            continue;
        }
        while let Err(error) = worker.replica().propose(&Command::Announced { id }) {
            eprintln!("cannot acknowledge message {id}: {error}");
            if worker.is_stopping() {
                return;
            }
            worker.pause(Duration::from_secs(1));
        }
    }
}

fn announce(id: EventId, text: &str) -> io::Result<()> {
    let mut chat = File::options().create(true).append(true).open("chat.txt")?;
    writeln!(chat, "{id} {text}")
}
