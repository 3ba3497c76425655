//! The replicated state and its rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_service::raft_replica::{CursorGone, EventId, Feed};
use raft_service::{Caller, Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

use super::api::{Answer, AuditRecord, Change, Command, Job, Query, Receipt, Refusal, Status};

const MAX_TEXT_BYTES: usize = 200;
const MAX_JOBS_PER_TEAM: usize = 1_000;
pub const MAX_NOTIFICATIONS_PER_TEAM: usize = 10_000;
const KEPT_FINISHED_JOBS: usize = 20;
pub const KEPT_CHANGES: usize = 20_000;
const AUDIT_PAGE: usize = 500;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Queues {
    pub teams: BTreeMap<String, Team>,
    /// The end of each delay and each lease.
    pub timers: BTreeSet<Timer>,
    audit: Feed<Change>,
    /// The finished jobs that the webhook has not accepted yet.
    pub outbox: Feed<Change>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Team {
    pub jobs: BTreeMap<String, Job>,
    /// The ids of the finished jobs, in order of completion.
    finished: VecDeque<String>,
    /// How many entries of the outbox are this team's. With a shared limit, one team could block
    /// the others.
    pub notifications: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timer {
    until: u64,
    team: String,
    job: String,
}

type Response = Result<Receipt, Refusal>;

impl StateMachine for Queues {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: Command, entry: &Entry) -> Response {
        match command {
            Command::Enqueue { team, task, delay_seconds } => {
                self.enqueue(entry, &team, task, delay_seconds)
            }
            Command::Claim { team, worker, lease_seconds } => {
                self.claim(entry, &team, worker, lease_seconds)
            }
            Command::Finish { team, job, lease, result } => {
                self.finish(entry, &team, &job, &lease, result)
            }
            Command::Notified { through } => {
                self.drop_notifications(through);
                Ok(Receipt::Accepted)
            }
        }
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Notified { .. })
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.timers.first().map(|timer| UNIX_EPOCH + Duration::from_millis(timer.until))
    }

    fn on_deadline(&mut self, entry: &Entry) {
        let now = time_after(entry, 0);
        let due = self.timers.iter().take_while(|timer| timer.until <= now);
        for timer in due.cloned().collect::<Vec<_>>() {
            if let Some(job) = self.job(&timer.team, &timer.job) {
                let job = Job { status: Status::Ready, ..job.clone() };
                self.store(entry, &timer.team, job);
            }
        }
    }
}

impl Service for Queues {
    type Query = Query;
    type Answer = Answer;

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Jobs { team } => Answer::Jobs(self.jobs(team).cloned().collect()),
            Query::HasWork { team } => Answer::HasWork(self.oldest_ready_job(team).is_some()),
            Query::Audit { after } => self.audit_page(after.unwrap_or(EventId::START)),
        }
    }

    fn may_propose(caller: &Caller, command: &Command) -> bool {
        match command {
            Command::Enqueue { team, .. }
            | Command::Claim { team, .. }
            | Command::Finish { team, .. } => caller.may_act_as(team),
            // A notification that the webhook always refuses holds up all later ones, until the
            // operator skips it.
            Command::Notified { .. } => caller.name() == Some("operator"),
        }
    }

    fn may_query(caller: &Caller, query: &Query) -> bool {
        match query {
            Query::Jobs { team } | Query::HasWork { team } => caller.may_act_as(team),
            Query::Audit { .. } => caller.may_act_as("auditor"),
        }
    }

    fn check(command: &Command) -> Result<(), String> {
        let stored_texts = match command {
            Command::Enqueue { team, task, .. } => [team, task],
            Command::Claim { team, worker, .. } => [team, worker],
            Command::Finish { team, result, .. } => [team, result],
            Command::Notified { .. } => return Ok(()),
        };
        if stored_texts.iter().any(|text| text.len() > MAX_TEXT_BYTES) {
            return Err(format!("a text may have up to {MAX_TEXT_BYTES} bytes"));
        }
        Ok(())
    }
}

impl Queues {
    fn enqueue(&mut self, entry: &Entry, team: &str, task: String, delay_seconds: u32) -> Response {
        if self.teams.get(team).is_some_and(Team::is_full) {
            return Err(Refusal::Full);
        }
        let status = match delay_seconds {
            0 => Status::Ready,
            _ => Status::Delayed { until: time_after(entry, delay_seconds) },
        };
        let id = unique_id(entry);
        self.store(entry, team, Job { id: id.clone(), task, status });
        Ok(Receipt::Enqueued { job: id })
    }

    fn claim(&mut self, entry: &Entry, team: &str, worker: String, lease_seconds: u32) -> Response {
        let Job { id, task, .. } = self.oldest_ready_job(team).ok_or(Refusal::NoWork)?.clone();
        let lease = unique_id(entry);
        let until = time_after(entry, lease_seconds);
        let status = Status::Claimed { worker, lease: lease.clone(), until };
        self.store(entry, team, Job { id: id.clone(), task: task.clone(), status });
        Ok(Receipt::Claimed { job: id, task, lease })
    }

    fn finish(
        &mut self,
        entry: &Entry,
        team: &str,
        id: &str,
        lease: &str,
        result: String,
    ) -> Response {
        let mut job = self.job(team, id).ok_or(Refusal::LeaseLost)?.clone();
        job.status = match job.status {
            Status::Claimed { worker, lease: current, .. } if current == lease => {
                Status::Done { worker, result }
            }
            _ => return Err(Refusal::LeaseLost),
        };
        self.store(entry, team, job.clone());
        self.outbox.push(entry, Change { team: team.to_owned(), job });
        self.teams.entry(team.to_owned()).or_default().record_finished(id);
        Ok(Receipt::Accepted)
    }

    fn drop_notifications(&mut self, through: EventId) {
        let Some(last) = self.outbox.iter().position(|(id, _)| id == through) else {
            return;
        };
        for (_, change) in self.outbox.iter().take(last + 1) {
            if let Some(team) = self.teams.get_mut(&change.team) {
                team.notifications -= 1;
            }
        }
        self.outbox.drop_through(through);
    }

    /// Adds or replaces a job. Every change passes through here, so the timers and the audit feed
    /// miss none.
    fn store(&mut self, entry: &Entry, team: &str, job: Job) {
        let jobs = &mut self.teams.entry(team.to_owned()).or_default().jobs;
        let previous = jobs.insert(job.id.clone(), job.clone());
        if let Some(timer) = previous.and_then(|previous| Timer::of(team, &previous)) {
            self.timers.remove(&timer);
        }
        if let Some(timer) = Timer::of(team, &job) {
            self.timers.insert(timer);
        }
        self.audit.push(entry, Change { team: team.to_owned(), job });
        self.audit.keep_last(KEPT_CHANGES);
    }

    fn jobs(&self, team: &str) -> impl Iterator<Item = &Job> {
        self.teams.get(team).into_iter().flat_map(|team| team.jobs.values())
    }

    fn job(&self, team: &str, id: &str) -> Option<&Job> {
        self.teams.get(team)?.jobs.get(id)
    }

    fn oldest_ready_job(&self, team: &str) -> Option<&Job> {
        self.jobs(team).find(|job| job.status == Status::Ready)
    }

    fn audit_page(&self, after: EventId) -> Answer {
        let record = |(cursor, change)| AuditRecord { cursor, change };
        match self.audit.after(after, AUDIT_PAGE) {
            Ok(page) => Answer::Audit(page.into_iter().map(record).collect()),
            Err(CursorGone) => Answer::Gone { floor: self.audit.floor() },
        }
    }
}

impl Team {
    fn is_full(&self) -> bool {
        self.jobs.len() >= MAX_JOBS_PER_TEAM || self.notifications >= MAX_NOTIFICATIONS_PER_TEAM
    }

    fn record_finished(&mut self, id: &str) {
        self.notifications += 1;
        self.finished.push_back(id.to_owned());
        let surplus = self.finished.len().saturating_sub(KEPT_FINISHED_JOBS);
        for id in self.finished.drain(..surplus) {
            self.jobs.remove(&id);
        }
    }
}

impl Timer {
    pub fn of(team: &str, job: &Job) -> Option<Self> {
        match job.status {
            Status::Delayed { until } | Status::Claimed { until, .. } => {
                Some(Self { until, team: team.to_owned(), job: job.id.clone() })
            }
            Status::Ready | Status::Done { .. } => None,
        }
    }
}

/// Returns the index of the entry as a string, because JavaScript rounds large numbers. The zeros
/// keep the order.
fn unique_id(entry: &Entry) -> String {
    format!("{:020}", entry.index)
}

/// Returns the milliseconds since 1970, this long after the entry.
fn time_after(entry: &Entry, seconds: u32) -> u64 {
    let now = entry.time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let time = now + Duration::from_secs(seconds.into());
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
