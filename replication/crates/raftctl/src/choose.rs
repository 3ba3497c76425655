//! `choose-log`: picks the data directory from which a new cluster continues.
//!
//! A committed entry is in the logs of a majority of the voters. The most up-to-date log of any
//! majority therefore contains all committed entries, as in an election (Ongaro's thesis, §3.6.1).

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::args::ChooseLog;
use crate::description::Description;
use crate::output::{Outcome, cell, escape, warn};

pub struct Choice<'a> {
    /// The position of the chosen log among all, from 0.
    pub position: usize,
    pub log: &'a Description,
    /// The program that most servers of the cluster ran last. In the middle of an upgrade, the
    /// chosen log may come from one of the others.
    pub prevailing_program: Option<&'a str>,
    /// How many voters have an intact log.
    intact_voters: usize,
}

pub fn run(args: &ChooseLog) -> Result<Outcome> {
    let mut logs = Vec::new();
    for file in &args.descriptions {
        logs.extend(Description::read_all(file)?);
    }
    let choice = choose(&logs).context("none of these servers has a log; restore a backup")?;
    if !choice.has_majority() {
        let shortfall = choice.shortfall();
        ensure!(
            args.allow_minority,
            "{shortfall}; inspect more servers, or pass --allow-minority if they are lost for good"
        );
        warn(shortfall);
    }
    let Choice { position, log, prevailing_program, .. } = choice;
    let text = format!("Server {} has the most up-to-date log: {}.", cell(log.pid), log.end());
    let json = json!({
        "position": position,
        "pid": log.pid,
        "program": log.program,
        "prevailing_program": prevailing_program,
    });
    Ok(Outcome::new(escape(&text), json))
}

/// Returns `None` if no log has any entry. Of equally good logs, the last one wins.
pub fn choose(logs: &[Description]) -> Option<Choice<'_>> {
    // A server that has missed a restore still has the former cluster's log, whose terms and
    // indexes may well be higher. Only the time tells which cluster ran last.
    let with_entries = logs.iter().filter(|log| log.cluster_id.is_some());
    let latest = with_entries.max_by_key(|log| (log.time, log.term))?;
    let is_current = |log: &&Description| log.cluster_id == latest.cluster_id;
    let current = || logs.iter().filter(is_current);

    let popularity = |log: &Description| {
        current().filter(|other| other.program.is_some() && other.program == log.program).count()
    };
    // Among equal logs, prefer one that a restore can use as it is.
    let rank = |log: &Description| {
        (log.term, log.index, log.corruption.is_none(), log.is_voter(), popularity(log))
    };
    let candidates = logs.iter().enumerate().filter(|(_, log)| is_current(log));
    let (position, log) = candidates.max_by_key(|(_, log)| rank(log))?;
    let most_popular = current().max_by_key(|log| (popularity(log), rank(log)))?;

    // Compare the ids of the members. A server that has lost its disk keeps its pid, but no longer
    // has the entries that it had acknowledged.
    let has_intact_log =
        |id: &&str| current().any(|log| log.member_id == *id && log.corruption.is_none());
    let intact_voters = log.voters().filter(has_intact_log).count();
    let prevailing_program = most_popular.program.as_deref();
    Some(Choice { position, log, prevailing_program, intact_voters })
}

impl Choice<'_> {
    pub fn has_majority(&self) -> bool {
        2 * self.intact_voters > self.log.voters().count()
    }

    /// Describes the risk of a choice without a majority.
    pub fn shortfall(&self) -> String {
        format!(
            "the intact logs are from only {} of {} voters, so answered commands may be missing",
            self.intact_voters,
            self.log.voters().count(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::description::tests::{log, second};

    fn position(logs: &[Description]) -> usize {
        choose(logs).unwrap().position
    }

    fn has_majority(logs: &[Description]) -> bool {
        choose(logs).unwrap().has_majority()
    }

    #[test]
    fn the_term_counts_before_the_index() {
        let longer = Description { term: 1, index: 90, ..log(1) };
        let later = Description { term: 2, index: 20, ..log(2) };
        let behind = Description { term: 2, index: 19, ..log(3) };
        assert_eq!(position(&[longer, later, behind]), 1);
    }

    #[test]
    fn a_log_of_a_former_cluster_is_neither_chosen_nor_counted() {
        let cluster_id = Some("former".to_owned());
        let former = Description { cluster_id, term: 9, index: 900, time: second(1), ..log(1) };
        let logs = [former, log(2)];
        assert_eq!(position(&logs), 1);
        assert!(!has_majority(&logs));
    }

    #[test]
    fn a_majority_consists_of_the_intact_logs_of_different_voters() {
        assert!(has_majority(&[log(1), log(2)]));
        assert!(!has_majority(&[log(1), log(1)]));
        let learner = log(4);
        assert!(!has_majority(&[log(1), learner]));
        let corrupt = Description { corruption: Some("a flipped bit".to_owned()), ..log(2) };
        assert!(!has_majority(&[log(1), corrupt]));
        let rejoining = Description { member_id: "new".to_owned(), index: 1, ..log(2) };
        assert!(!has_majority(&[log(1), rejoining]));
    }

    #[test]
    fn a_corrupt_log_is_chosen_only_if_it_reaches_further() {
        let corrupt = || Description { corruption: Some("a flipped bit".to_owned()), ..log(2) };
        assert_eq!(position(&[log(1), corrupt()]), 0);
        assert_eq!(position(&[log(1), Description { index: 11, ..corrupt() }]), 1);
    }

    #[test]
    fn the_program_of_most_servers_prevails_although_another_one_has_the_best_log() {
        let old = Description { program: Some("old".to_owned()), index: 11, ..log(3) };
        let logs = [log(1), log(2), old];
        let choice = choose(&logs).unwrap();
        assert_eq!(choice.position, 2);
        assert_eq!(choice.prevailing_program, log(1).program.as_deref());
    }

    #[test]
    fn a_server_that_never_joined_has_no_log() {
        assert!(choose(&[Description { cluster_id: None, ..log(1) }]).is_none());
    }
}
