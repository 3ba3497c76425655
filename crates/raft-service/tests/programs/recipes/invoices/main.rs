mod state;

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use raft_service::raft_replica::EventId;
use raft_service::{OnDisk, Program, Worker, redb};

use self::state::{Command, Invoices, OUTBOX};

fn deliver(worker: &Worker<OnDisk<Invoices>>) {
    while let Some(oldest) = worker.wait_as_leader(|tx| OUTBOX.iter(tx).next()) {
        match remind(oldest) {
            Ok(id) => acknowledge(worker, id),
            Err(error) => {
                eprintln!("cannot send a reminder: {error}");
                worker.pause(Duration::from_secs(1));
            }
        }
    }
}

fn remind(event: Result<(EventId, String), redb::Error>) -> io::Result<EventId> {
    let (id, number) = event.map_err(io::Error::other)?;
    let mut receiver = File::options().create(true).append(true).open("mail.txt")?;
    writeln!(receiver, "reminder-{number} Please pay")?;
    Ok(id)
}

fn acknowledge(worker: &Worker<OnDisk<Invoices>>, id: EventId) {
    while let Err(error) = worker.replica().propose(&Command::Sent { id }) {
        eprintln!("cannot acknowledge mail {id}: {error}");
        if worker.is_stopping() {
            return;
        }
        worker.pause(Duration::from_secs(1));
    }
}

fn main() -> std::process::ExitCode {
    Program::new(state::tables).worker("mail", deliver).run()
}
