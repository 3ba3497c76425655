//! Checks that an old release can decode the commands that a new one writes into the log.
//!
//! A server encodes the commands of its own clients. During a rollout, an unchanged request can
//! therefore reach the old servers in a new encoding, and a command that they cannot decode stops
//! them.

use serde::{Deserialize, Serialize};

use super::LoggedCommand;
use crate::machine::{StateMachine, codec};

/// A command of a backup, as another release encodes it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reencoded {
    /// The [`Entry::index`](crate::Entry::index) of the original.
    pub index: u64,
    required_version: u32,
    bytes: Vec<u8>,
}

impl Reencoded {
    /// Decodes a command and encodes it again, as a server that runs `M` would. Returns `None` if
    /// that writes nothing new into the log, because the bytes are the same or `M` refuses them.
    pub fn by<M: StateMachine>(logged: &LoggedCommand) -> Option<Self> {
        let command: M::Command = codec::decode_command(&logged.command).ok()?;
        let mut bytes = Vec::new();
        codec::encode_command(&command, &mut bytes).ok()?;
        if bytes == logged.command {
            return None;
        }
        Some(Self { index: logged.index, required_version: M::required_version(&command), bytes })
    }

    /// Returns whether the command would stop a server that runs `M`. One that requires a later
    /// version never does, because the cluster refuses it while such a server is a member.
    pub fn stops<M: StateMachine>(&self) -> bool {
        let is_applied = self.required_version <= M::VERSION;
        is_applied && codec::decode_command::<M::Command>(&self.bytes).is_err()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::machine::{CommandOutcome, Entry};

    /// Defines a release whose only command has these fields, and requires this version.
    macro_rules! release {
        ($name:ident, $version:literal, { $($fields:tt)* }) => {
            mod $name {
                use super::*;

                #[derive(Default, Serialize, Deserialize)]
                pub(super) struct Add { $($fields)* }

                #[derive(Clone, Serialize, Deserialize)]
                pub(super) struct Shelf;

                impl StateMachine for Shelf {
                    type Command = Add;
                    type Response = ();
                    const VERSION: u32 = $version;

                    fn required_version(_: &Add) -> u32 {
                        $version
                    }

                    fn apply(&mut self, _: Add, _: &Entry) {}
                }
            }
        };
    }

    release!(old, 0, { name: String });
    release!(optional, 0, { name: String, count: Option<u32> });
    release!(skipped, 0, {
        name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        count: Option<u32>,
    });
    release!(defaulted, 0, { name: String, #[serde(default)] count: u32 });
    release!(versioned, 1, { name: String, #[serde(default)] count: u32 });
    release!(renamed, 0, { #[serde(alias = "name")] title: String });

    fn stops_the_old_release<New: StateMachine>() -> bool {
        let mut command = Vec::new();
        codec::encode_command(&old::Add::default(), &mut command).unwrap();
        let logged = LoggedCommand {
            index: 7,
            time: SystemTime::UNIX_EPOCH,
            request_id: None,
            outcome: CommandOutcome::Applied,
            command,
        };
        Reencoded::by::<New>(&logged).is_some_and(|command| command.stops::<old::Shelf>())
    }

    #[test]
    fn a_field_with_a_default_or_an_alias_stops_the_old_release() {
        assert!(stops_the_old_release::<defaulted::Shelf>());
        assert!(stops_the_old_release::<renamed::Shelf>());
    }

    #[test]
    fn an_option_or_a_required_version_protects_the_old_release() {
        assert!(!stops_the_old_release::<optional::Shelf>());
        assert!(!stops_the_old_release::<skipped::Shelf>());
        assert!(!stops_the_old_release::<versioned::Shelf>());
    }
}
