use std::collections::BTreeSet;

use raft_service::raft_replica::{CursorGone, EventId, Feed};
use raft_service::{Caller, Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Shop {
    sold: u64,
    events: BTreeSet<String>,
    orders: Feed<String>,
    pub outbox: Feed<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Order { item: String },
    Forwarded { event: String, item: String },
    Sent { id: EventId },
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Orders { after: Option<EventId> },
}

#[derive(Serialize, Deserialize)]
pub enum Answer {
    Orders(Vec<(EventId, String)>),
    Gone { sold: u64, cursor: EventId },
}

impl Shop {
    fn order(&mut self, item: String, entry: &Entry) -> Result<(), String> {
        if self.outbox.len() >= 100_000 {
            return Err("too many mails are waiting".to_owned());
        }
        self.sold += 1;
        self.outbox.push(entry, format!("Please ship {item}"));
        self.orders.push(entry, item);
        self.orders.keep_last(10_000);
        Ok(())
    }
}

impl StateMachine for Shop {
    type Command = Command;
    type Response = Result<(), String>;

    fn apply(&mut self, command: Command, entry: &Entry) -> Result<(), String> {
        match command {
            Command::Order { item } => self.order(item, entry)?,
            Command::Forwarded { event, item } => {
                if !self.events.contains(&event) {
                    self.order(item, entry)?;
                    self.events.insert(event);
                }
            }
            Command::Sent { id } => self.outbox.drop_through(id),
        }
        Ok(())
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Sent { .. })
    }
}

impl Service for Shop {
    type Query = Query;
    type Answer = Answer;

    fn query(&self, Query::Orders { after }: &Query) -> Answer {
        match self.orders.after(after.unwrap_or(EventId::START), 500) {
            Ok(page) => Answer::Orders(page),
            Err(CursorGone) => Answer::Gone { sold: self.sold, cursor: self.orders.last() },
        }
    }

    fn check(command: &Command) -> Result<(), String> {
        match command {
            Command::Order { item } | Command::Forwarded { item, .. } if item.len() > 100 => {
                Err("the item is too long".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn may_propose(_: &Caller, command: &Command) -> bool {
        matches!(command, Command::Order { .. })
    }
}
