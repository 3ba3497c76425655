use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use raft_service::Worker;

use super::state::{Command, Shop};

pub fn deliver(worker: &Worker<Shop>) {
    let oldest = |shop: &Shop| shop.outbox.iter().next().map(|(id, mail)| (id, mail.clone()));
    while let Some((id, mail)) = worker.wait_as_leader(oldest) {
        if let Err(error) = send(&format!("outbox-{id}"), &mail) {
            eprintln!("cannot send mail {id}: {error}");
            worker.pause(Duration::from_secs(1));
            continue;
        }
        while let Err(error) = worker.replica().propose(&Command::Sent { id }) {
            eprintln!("cannot acknowledge mail {id}: {error}");
            if worker.is_stopping() {
                return;
            }
            worker.pause(Duration::from_secs(1));
        }
    }
}

fn send(key: &str, mail: &str) -> io::Result<()> {
    let mut receiver = File::options().create(true).append(true).open("mail.txt")?;
    writeln!(receiver, "{key} {mail}")
}
