//! Looks for poison commands, which make `apply` panic and so stop all servers.
//!
//! A user's generator produces only the commands that its author expects. This module takes a
//! generated log, replaces some commands with *extreme variants*, in which one value is changed to
//! something like zero or an empty string, and replays the log. The other commands are kept,
//! because a value often does its harm later: one command stores a zero, and another one divides by
//! it.

mod values;

use std::rc::Rc;

use fastrand::Rng;

use self::values::CommandTree;
use super::failure::{Failure, Finding};
use super::log::{self, Request, Step};
use super::shrinking::FailedLog;

/// Each log is replayed twice: once with about one command in 2 replaced by an extreme variant, and
/// once with about one in 8. Replacing many commands covers more values, whereas replacing few
/// keeps the state close to what the later commands expect.
const ONE_IN: [u8; 2] = [2, 8];

/// How many variants of a command are tried in search of one that a server would accept. Several
/// attempts are needed, because most variants cannot be decoded as the command's type.
const ATTEMPTS: usize = 16;

const ADVICE: &str = "These are extreme variants of the generated commands. Let `apply` handle such values, or refuse them \
                      before they are proposed, and pass that function to `check`.";

pub(crate) struct Extremes<'a> {
    /// Turns an encoded command into a request, unless a server would refuse it.
    pub admit: &'a Admit<'a>,
    /// Applies a log to a single copy of the state machine. If an entry fails, returns the log up
    /// to that entry.
    pub replay: &'a Replay<'a>,
}

type Admit<'a> = dyn Fn(&[u8]) -> Result<Option<Rc<Request>>, Finding> + 'a;
type Replay<'a> = dyn Fn(&[Step]) -> Option<FailedLog> + 'a;

impl Extremes<'_> {
    /// Replays `log` with some of its commands replaced by extreme variants, and returns a shrunk
    /// failure if that fails. The unchanged log must already have passed all checks.
    pub(crate) fn search(&self, seed: u64, log: &[Step]) -> Result<(), Failure> {
        let mut random = Rng::with_seed(seed).fork();
        for one_in in ONE_IN {
            let varied = self.vary_log(log, one_in, &mut random);
            let varied = varied.map_err(|finding| Failure::new(seed, log::NO_ENTRIES, finding))?;
            if let Some(failed) = (self.replay)(&varied) {
                let FailedLog { log, finding } = self.shrink(failed);
                let mut failure = Failure::new(seed, &log, finding);
                failure.details = format!("{}\n{ADVICE}", failure.details);
                return Err(failure);
            }
        }
        Ok(())
    }

    fn vary_log(&self, log: &[Step], one_in: u8, random: &mut Rng) -> Result<Vec<Step>, Finding> {
        let mut varied = log.to_vec();
        for (position, step) in log.iter().enumerate() {
            let Some(request) = &step.request else { continue };
            if random.u8(..one_in) != 0 {
                continue;
            }
            if let Some(variant) = self.vary(request, random)? {
                log::replace_request(&mut varied, position, variant);
            }
        }
        Ok(varied)
    }

    fn vary(&self, request: &Request, random: &mut Rng) -> Result<Option<Rc<Request>>, Finding> {
        let tree = CommandTree::decode(request.bytes());
        for _ in 0..ATTEMPTS {
            if let Some(variant) = (self.admit)(&tree.extreme_variant(random))? {
                return Ok(Some(variant));
            }
        }
        Ok(None)
    }

    fn shrink(&self, failed: FailedLog) -> FailedLog {
        let mut failed = self.remove_entries(failed);
        for position in 0..failed.log.len() {
            failed = self.shorten_command(failed, position);
        }
        self.remove_entries(failed)
    }

    fn remove_entries(&self, mut failed: FailedLog) -> FailedLog {
        loop {
            let shorter =
                log::reductions(&failed.log).find_map(|log| self.reproduce(&log, &failed));
            match shorter {
                Some(shorter) => failed = shorter,
                None => return failed,
            }
        }
    }

    /// Shrinks the command at `position`. Tries shorter replacements for each value in the command
    /// in turn, and keeps every replacement with which the log still fails the same check.
    fn shorten_command(&self, mut failed: FailedLog, position: usize) -> FailedLog {
        let mut part = 0;
        while let Some(request) = failed.log.get(position).and_then(|step| step.request.clone()) {
            let Some(variants) = CommandTree::decode(request.bytes()).shorter_variants(part) else {
                break;
            };
            let shorter = variants.iter().find_map(|bytes| {
                // Skip a variant that is refused, or that fails a check on admission. Neither
                // reproduces the failure that is being shrunk.
                let Ok(Some(variant)) = (self.admit)(bytes) else { return None };
                if variant.bytes().len() >= request.bytes().len() {
                    return None;
                }
                let mut log = failed.log.clone();
                log::replace_request(&mut log, position, variant);
                self.reproduce(&log, &failed)
            });
            match shorter {
                Some(shorter) => failed = shorter,
                None => part += 1,
            }
        }
        failed
    }

    fn reproduce(&self, log: &[Step], original: &FailedLog) -> Option<FailedLog> {
        (self.replay)(log).filter(|failed| failed.finding.check == original.finding.check)
    }
}
