use std::collections::BTreeMap;

use raft_service::raft_replica::{EventId, Feed};
use raft_service::{Entry, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Board {
    pub tasks: BTreeMap<String, Vec<Task>>,
    pub changes: BTreeMap<String, Feed<String>>,
    pub outbox: Feed<String>,
}

impl Board {
    fn record(&mut self, entry: &Entry, team: String, change: String) {
        self.outbox.push(entry, format!("{team} {change}"));
        let feed = self.changes.entry(team).or_default();
        feed.push(entry, change);
        feed.keep_last(1_000);
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub title: String,
    pub owner: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Add { team: String, task: Task },
    Clear { team: String },
    Announced { id: EventId },
}

impl StateMachine for Board {
    type Command = Command;
    type Response = Result<(), String>;
    const VERSION: u32 = 1;

    fn required_version(command: &Command) -> u32 {
        match command {
            Command::Add { task: Task { owner: Some(_), .. }, .. } => 1,
            _ => 0,
        }
    }

    fn apply(&mut self, command: Command, entry: &Entry) -> Result<(), String> {
        match command {
            Command::Add { team, task } => {
                let tasks = self.tasks.entry(team.clone()).or_default();
                if tasks.iter().any(|other| other.title == task.title) {
                    return Err(format!("{team} already has this task"));
                }
                let change = format!("added {}", task.title);
                tasks.push(task);
                self.record(entry, team, change);
            }
            Command::Clear { team } => {
                self.tasks.remove(&team);
                self.record(entry, team, "cleared its tasks".to_owned());
            }
            Command::Announced { id } => self.outbox.drop_through(id),
        }
        Ok(())
    }

    // These commands still work when the disks are full.
    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Clear { .. } | Command::Announced { .. })
    }
}
