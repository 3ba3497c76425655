use raft_service::raft_replica::EventId;
use raft_service::{Caller, Service};
use serde::{Deserialize, Serialize};

use super::board::{Board, Command, Task};

#[derive(Serialize, Deserialize)]
pub enum Query {
    Tasks { team: String },
    Changes { team: String, after: Option<EventId> },
}

#[derive(Serialize, Deserialize)]
pub enum Answer {
    Tasks(Vec<Task>),
    Changes(Vec<(EventId, String)>),
    Gone { tasks: Vec<Task>, cursor: EventId },
}

impl Service for Board {
    type Query = Query;
    type Answer = Answer;

    fn may_propose(caller: &Caller, command: &Command) -> bool {
        match command {
            Command::Add { team, .. } | Command::Clear { team } => caller.may_act_as(team),
            Command::Announced { .. } => false,
        }
    }

    fn may_query(caller: &Caller, query: &Query) -> bool {
        let (Query::Tasks { team } | Query::Changes { team, .. }) = query;
        caller.may_act_as(team)
    }

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Changes { team, after } => {
                let feed = self.changes.get(team).cloned().unwrap_or_default();
                if let Ok(page) = feed.after(after.unwrap_or(EventId::START), 100) {
                    return Answer::Changes(page);
                }
                let tasks = self.tasks.get(team).cloned().unwrap_or_default();
                Answer::Gone { tasks, cursor: feed.last() }
            }
            Query::Tasks { team } => {
                Answer::Tasks(self.tasks.get(team).cloned().unwrap_or_default())
            }
        }
    }
}
