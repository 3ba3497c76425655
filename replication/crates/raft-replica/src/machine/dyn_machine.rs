//! Hides the types of a state machine from the code that applies entries.

use std::time::SystemTime;

use super::codec;
use super::error::MachineError;
use super::excerpt::TextExcerpt;
use super::outcomes::NoResponse;
use super::{Entry, State, StateMachine};

/// A [`StateMachine`] whose commands and responses are bytes.
///
/// The applier sees only this trait, so it is not generic, and is compiled once with the library.
/// An application compiles little more than its own `apply` and the encodings of its types.
pub(crate) trait DynMachine: State + Send + Sync + 'static {
    /// Applies an encoded command, and replaces the content of `buffer` by the encoded response.
    fn apply_encoded<'a>(
        &mut self,
        command: &[u8],
        entry: &Entry,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError>;

    /// Calls [`StateMachine::deadline`].
    fn next_deadline(&self) -> Option<SystemTime>;

    /// Calls [`StateMachine::on_deadline`].
    fn handle_deadline(&mut self, entry: &Entry);
}

pub(crate) type EncodedResponse<'a> = Result<&'a [u8], NoResponse>;

impl<M: StateMachine> DynMachine for M {
    fn apply_encoded<'a>(
        &mut self,
        command: &[u8],
        entry: &Entry,
        buffer: &'a mut Vec<u8>,
    ) -> Result<EncodedResponse<'a>, MachineError> {
        let command = codec::decode_command(command).map_err(|cause| {
            MachineError::UnknownCommand { index: entry.index, cause: TextExcerpt::of_text(cause) }
        })?;
        let response = self.apply(command, entry);
        buffer.clear();
        match codec::encode_response(&response, buffer) {
            Ok(()) => Ok(Ok(buffer)),
            Err(error) => Ok(Err(NoResponse::Invalid(error.to_string()))),
        }
    }

    fn next_deadline(&self) -> Option<SystemTime> {
        self.deadline()
    }

    fn handle_deadline(&mut self, entry: &Entry) {
        self.on_deadline(entry);
    }
}
