//! Reads what `inspect --json` has printed, usually on another machine.

use std::io::{BufRead, BufReader};
use std::time::SystemTime;

use anyhow::{Context, Result};
use raft_replica::Pid;
use serde::{Deserialize, Deserializer};

use crate::args::Location;
use crate::backup::{self, format_time};

/// Describes a backup, or the log of a stopped server. The fields are those of
/// [`BackupInfo`](raft_replica::BackupInfo).
#[derive(Debug, Deserialize)]
pub struct Description {
    pub pid: Option<Pid>,
    pub member_id: String,
    pub cluster_id: Option<String>,
    pub members: Vec<Member>,
    pub term: u64,
    pub index: u64,
    #[serde(deserialize_with = "rfc_3339")]
    pub time: SystemTime,
    pub corruption: Option<String>,
    pub program: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    member_id: String,
    voter: bool,
}

impl Description {
    /// Reads all descriptions in a file, which simply follow each other.
    pub fn read_all(from: &Location) -> Result<Vec<Self>> {
        let mut reader = BufReader::new(backup::open(from)?);
        let start = reader.fill_buf().context("cannot read the description")?;
        let mark_bytes = start.len() - start.trim_prefix("\u{feff}".as_bytes()).len();
        reader.consume(mark_bytes);
        let values = serde_json::Deserializer::from_reader(reader).into_iter();
        values.collect::<Result<_, _>>().context("expected the output of `raftctl inspect --json`")
    }

    /// Returns the member ids of the voters at the last entry.
    pub fn voters(&self) -> impl Iterator<Item = &str> {
        self.members.iter().filter(|member| member.voter).map(|member| member.member_id.as_str())
    }

    pub fn is_voter(&self) -> bool {
        self.voters().any(|id| id == self.member_id)
    }

    /// Describes the last entry.
    pub fn end(&self) -> String {
        format!("term {}, index {}, at {}", self.term, self.index, format_time(self.time))
    }
}

fn rfc_3339<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SystemTime, D::Error> {
    let text = String::deserialize(deserializer)?;
    humantime::parse_rfc3339(&text).map_err(serde::de::Error::custom)
}

#[cfg(test)]
pub mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    pub fn second(number: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(number)
    }

    /// Returns a server's log in a cluster with the voters 1 to 3, and the learner 4.
    pub fn log(pid: u32) -> Description {
        let member = |pid: u32| Member { member_id: pid.to_string(), voter: pid <= 3 };
        Description {
            pid: Some(Pid::new(pid)),
            member_id: pid.to_string(),
            cluster_id: Some("current".to_owned()),
            members: (1..=4).map(member).collect(),
            term: 2,
            index: 10,
            time: second(100),
            corruption: None,
            program: Some("new".to_owned()),
        }
    }
}
