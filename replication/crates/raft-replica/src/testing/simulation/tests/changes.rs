//! The tables of `replication/docs/writing/changing.md`, apart from the queries.
//!
//! The second release of a job queue follows each row, and passes `upgrade_from`. With any single
//! mistake, it fails.

mod commands;

use std::cell::Cell;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    VariantWithoutVersion,
    SomeWithoutVersion,
    WiderValueWithoutVersion,
    NewBehaviourEarly,
    ResponseFieldEarly,
    ResponseVariantEarly,
    StateFieldEarly,
    ConversionEarly,
}

thread_local! {
    static MISTAKE: Cell<Option<Mistake>> = const { Cell::new(None) };
}

fn makes(mistake: Mistake) -> bool {
    MISTAKE.get() == Some(mistake)
}

mod first {
    use super::*;

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    pub(super) struct Queue {
        jobs: Vec<u32>,
        is_paused: bool,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Command {
        Add { job: u32 },
        Pop,
        Pause,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub(super) enum Response {
        Added { length: usize },
        Job(Option<u32>),
        Done,
    }

    impl StateMachine for Queue {
        type Command = Command;
        type Response = Response;

        fn apply(&mut self, command: Command, _: &Entry) -> Response {
            match command {
                Command::Add { job } => {
                    self.jobs.push(job);
                    Response::Added { length: self.jobs.len() }
                }
                Command::Pop => Response::Job(self.jobs.pop()),
                Command::Pause => {
                    self.is_paused = true;
                    Response::Done
                }
            }
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    /// A renamed field.
    #[serde(rename = "jobs")]
    waiting: Vec<u64>,
    /// A field whose type changes. `paused_since` replaces it.
    is_paused: bool,
    #[serde(default)]
    paused_since: Option<SystemTime>,
    /// A new field.
    #[serde(default)]
    added: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    /// `job` accepts more values, and `label` is new.
    Add { job: u64, label: Option<String> },
    /// A renamed variant, which now takes the oldest job instead of the newest.
    #[serde(rename = "Pop")]
    Take,
    /// A removed variant. `check` refuses it.
    Pause,
    /// A new variant.
    Clear,
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Added {
        length: usize,
        /// A new field.
        #[serde(skip_serializing_if = "Option::is_none")]
        total: Option<u64>,
    },
    Job(Option<u64>),
    /// A renamed variant.
    #[serde(rename = "Done")]
    Ok,
    /// A new variant.
    Empty,
}

impl StateMachine for Queue {
    type Command = Command;
    type Response = Response;
    const VERSION: u32 = 1;

    fn required_version(command: &Command) -> u32 {
        match command {
            Command::Clear if !makes(Mistake::VariantWithoutVersion) => 1,
            Command::Add { label: Some(_), .. } if !makes(Mistake::SomeWithoutVersion) => 1,
            Command::Add { job: 0x1_0000_0000.., .. }
                if !makes(Mistake::WiderValueWithoutVersion) =>
            {
                1
            }
            _ => 0,
        }
    }

    fn apply(&mut self, command: Command, entry: &Entry) -> Response {
        let is_upgraded = |mistake| entry.version >= 1 || makes(mistake);
        if self.is_paused && is_upgraded(Mistake::ConversionEarly) {
            self.is_paused = false;
            self.paused_since = Some(entry.time);
        }
        match command {
            Command::Add { job, .. } => {
                self.waiting.push(job);
                self.added += u64::from(is_upgraded(Mistake::StateFieldEarly));
                let total = is_upgraded(Mistake::ResponseFieldEarly).then_some(self.added);
                Response::Added { length: self.waiting.len(), total }
            }
            Command::Take
                if self.waiting.is_empty() && is_upgraded(Mistake::ResponseVariantEarly) =>
            {
                Response::Empty
            }
            Command::Take
                if !self.waiting.is_empty() && is_upgraded(Mistake::NewBehaviourEarly) =>
            {
                Response::Job(Some(self.waiting.remove(0)))
            }
            Command::Take => Response::Job(self.waiting.pop()),
            Command::Pause => {
                self.is_paused = true;
                Response::Ok
            }
            Command::Clear => {
                self.waiting.clear();
                Response::Ok
            }
        }
    }
}

/// The generator sets no label, and only small numbers.
fn upgrade() -> Result<(), Failure> {
    let command = |_: &Queue, random: &mut Rng| match random.u8(..16) {
        0 => Command::Clear,
        1 => Command::Pause,
        2..8 => Command::Take,
        _ => Command::Add { job: random.u64(..100), label: None },
    };
    let check = |command: &Command| match command {
        Command::Pause => Err("the queue can no longer be paused".to_owned()),
        _ => Ok(()),
    };
    let simulation = Simulation::new(Queue::default, command).check(check).seeds(0..20);
    simulation.upgrade_from(first::Queue::default).run()
}

#[track_caller]
fn assert_refuses(mistake: Mistake, check: Check, details: &str) {
    MISTAKE.set(Some(mistake));
    assert_finds(upgrade(), check, 3, details);
}

#[test]
fn a_release_that_follows_each_rule_passes() {
    upgrade().unwrap();
}

#[test]
fn a_new_variant_field_or_value_of_a_command_needs_its_required_version() {
    assert_refuses(Mistake::VariantWithoutVersion, Check::OldCommand, "unknown variant `Clear`");
    assert_refuses(Mistake::SomeWithoutVersion, Check::OldCommand, "unknown field `label`");
    assert_refuses(Mistake::WiderValueWithoutVersion, Check::OldCommand, "expected u32");
}

#[test]
fn a_command_keeps_its_behaviour_until_the_version_rises() {
    assert_refuses(Mistake::NewBehaviourEarly, Check::Upgrade, "Job");
}

#[test]
fn a_response_gains_a_field_or_a_variant_only_when_the_version_has_risen() {
    assert_refuses(Mistake::ResponseFieldEarly, Check::Upgrade, "total: Some");
    assert_refuses(Mistake::ResponseVariantEarly, Check::Upgrade, "Empty");
}

#[test]
fn the_state_fills_or_converts_a_field_only_when_the_version_has_risen() {
    assert_refuses(Mistake::StateFieldEarly, Check::Upgrade, "added: 1");
    assert_refuses(Mistake::ConversionEarly, Check::Upgrade, "paused_since");
}
