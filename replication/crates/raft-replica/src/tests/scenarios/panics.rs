//! What a server reports when the application panics.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::*;
use crate::machine::{Entry, StateMachine};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Fragile {
    last: Option<Command>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Pass,
    FailInApply { text: String, delay: u64 },
    FailInDeadline,
    FailInOnDeadline,
}

impl StateMachine for Fragile {
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, command: Command, entry: &Entry) -> u64 {
        assert!(!matches!(command, Command::FailInApply { .. }));
        self.last = Some(command);
        entry.index
    }

    fn deadline(&self) -> Option<SystemTime> {
        assert!(!matches!(self.last, Some(Command::FailInDeadline)));
        matches!(self.last, Some(Command::FailInOnDeadline)).then_some(SystemTime::UNIX_EPOCH)
    }

    fn on_deadline(&mut self, _: &Entry) {
        panic!("a mistake of the application");
    }
}

/// Proposes a command between two others, in a restored cluster. Returns its `Entry::index`, and
/// why the server stops.
fn stop_by(command: Command) -> (u64, String) {
    let mut cluster = Cluster::new(1, 1, Fragile::default);
    cluster.expects_machine_failures = true;
    cluster.run(seconds(1));
    let backup = cluster.backup(ONE).unwrap();
    cluster.rebuild(&file([ONE]), ONE, &backup);
    cluster.start(ONE);

    let before = cluster.propose(ONE, Command::Pass);
    let index = cluster.wait(before).unwrap() + 1;
    assert!(index > 1 << 60, "the restore has raised the indexes");
    cluster.propose(ONE, command);
    cluster.propose(ONE, Command::Pass);
    cluster.run(seconds(1));
    let Some(Exit::MachineFailed(cause)) = cluster.exit(ONE) else { panic!("{cluster:#?}") };
    (index, cause.clone())
}

#[test]
fn a_panic_in_apply_shows_the_command_its_index_and_the_next_steps() {
    let text = "\x1b[2J".to_owned();
    let (index, cause) = stop_by(Command::FailInApply { text, delay: u64::MAX });
    let command = r#"{"FailInApply": {"text": "\u{1b}[2J", "delay": 18446744073709551615}}"#;
    assert!(cause.contains(&format!("at entry {index}, whose command is {command};")), "{cause}");

    let (_, later_steps) = cause.split_once("start a corrected program").unwrap();
    assert!(later_steps.contains("`raftctl log`"), "{cause}");
    assert!(later_steps.contains(&format!("`raftctl restore --before {index}`")), "{cause}");
}

#[test]
fn panics_about_deadlines_name_their_entry_as_the_application_knows_it() {
    let (index, cause) = stop_by(Command::FailInDeadline);
    assert!(cause.contains(&format!("`deadline` has panicked after entry {index};")), "{cause}");

    let (index, cause) = stop_by(Command::FailInOnDeadline);
    let next = index + 1;
    assert!(cause.contains(&format!("`on_deadline` has panicked at entry {next};")), "{cause}");
}
