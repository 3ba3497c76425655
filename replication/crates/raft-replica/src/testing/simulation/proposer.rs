//! Encodes commands for a simulated log, with the checks that a real server makes before it
//! proposes a command.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use serde::de::DeserializeOwned;

use super::difference::{difference, is_alike};
use super::failure::{Check, Finding};
use super::log::Request;
use super::upgrade;
use crate::machine::{StateMachine, TextExcerpt, codec, encode_command};

pub(crate) struct Proposer<M: StateMachine> {
    /// The user's validation function. It rejects the commands that the user's program would never
    /// propose.
    pub check: Box<CheckCommand<M::Command>>,
    pub may_repeat: fn(&M::Command) -> bool,
    /// Fails if the old version would misread a command.
    check_upgrade: fn(&Request) -> Result<(), Finding>,
    /// The `VERSION` of the old program, if there is one.
    old_version: Option<u32>,
}

type CheckCommand<C> = dyn Fn(&C) -> Result<(), String>;

impl<M: StateMachine<Command: Debug>> Proposer<M> {
    pub(crate) fn new() -> Self {
        Self {
            check: Box::new(|_| Ok(())),
            may_repeat: |_| false,
            check_upgrade: |_| Ok(()),
            old_version: None,
        }
    }

    pub(crate) fn upgrade_from<Old: StateMachine>(&mut self) {
        self.check_upgrade = upgrade::check_command::<M, Old>;
        self.old_version = Some(Old::VERSION);
    }

    /// Fails if the new program has a higher version than the old one, but no log has raised the
    /// cluster to the new version. `reached` is the highest version in any log. Without this check,
    /// the simulation would pass without ever running the code that waits for a higher
    /// `Entry::version`.
    pub(crate) fn check_version_rose(&self, reached: u32) -> Result<(), Finding> {
        let new = M::VERSION;
        match self.old_version {
            Some(old) if old < new && reached < new => {
                Err(Check::VersionStays.failed(format_args!(
                    "`VERSION` rises from {old} to {new}, but no log has gone beyond version {}",
                    reached.max(old)
                )))
            }
            _ => Ok(()),
        }
    }

    /// Encodes and checks a command that the user's generator produced. `id` is the command's
    /// position in the log.
    pub(super) fn request(&self, id: usize, command: &M::Command) -> Result<Rc<Request>, Finding> {
        let request = self.encode(id, command, format!("{command:?}"))?;
        check_unchanged(command, &request)?;
        self.check_versions(&request)?;
        Ok(Rc::new(request))
    }

    /// Decodes and validates `bytes` as a server does with a client's command. Returns `None` if a
    /// server would refuse the command, which then could never reach the state machine.
    pub(crate) fn admit(&self, bytes: &[u8]) -> Result<Option<Rc<Request>>, Finding> {
        let admit = || {
            let command = codec::decode_command(bytes).ok()?;
            (self.check)(&command).ok()?;
            let text = TextExcerpt::of_text(format_args!("{command:?}"));
            self.encode(0, &command, text.to_string()).ok()
        };
        // On a real server, an error or even a panic at this stage fails only the one request, so
        // it is no finding.
        let Ok(Some(request)) = catch_unwind(AssertUnwindSafe(admit)) else { return Ok(None) };
        self.check_versions(&request)?;
        Ok(Some(Rc::new(request)))
    }

    fn encode(&self, id: usize, command: &M::Command, text: String) -> Result<Request, Finding> {
        let batch = encode_command::<M>(command)
            .map_err(|error| Check::Encoding.failed(format_args!("{text}: {error}")))?;
        Ok(Request { id, command: batch.close(), text, may_repeat: (self.may_repeat)(command) })
    }

    fn check_versions(&self, request: &Request) -> Result<(), Finding> {
        let Request { command, text, .. } = request;
        if command.version > M::VERSION {
            let details = format!("{text} requires version {}", command.version);
            return Err(Check::RequiredVersion.failed(details));
        }
        (self.check_upgrade)(request)
    }
}

/// Fails if the `Debug` output of a command changes when the command is encoded and decoded. This
/// finds data that `Serialize` leaves out, such as a skipped field. A server cannot detect such a
/// loss, because it sees a command only through `Serialize`.
fn check_unchanged<C: DeserializeOwned + Debug>(
    command: &C,
    request: &Request,
) -> Result<(), Finding> {
    let decoded: C =
        codec::decode_command(request.bytes()).map_err(|error| Check::Encoding.failed(error))?;
    if format!("{decoded:?}") == request.text || is_alike(command, &decoded) {
        return Ok(());
    }
    let difference = difference(command, &decoded);
    Err(Check::Encoding.failed(format_args!("- proposed\n+ applied\n{difference}")))
}
