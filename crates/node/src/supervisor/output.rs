//! Merges the output of the children into stdout.

use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::console::{Exit, Stdout};
use crate::signals::Trigger;

/// A longer line is copied in pieces of this size, so that it is never in memory as a whole.
const PIECE_BYTES: u64 = 64 << 10;

/// Stdout, shared by one thread for each child.
///
/// The main thread must not do this work. It blocks while it passes a line to a child with a full
/// outbox, and that outbox drains only while the other children can print.
#[derive(Clone)]
pub struct MergedOutput {
    stdout: Arc<Mutex<Stdout>>,
    on_failure: Trigger,
}

impl MergedOutput {
    /// `on_failure` fires if stdout cannot be written.
    pub fn new(on_failure: Trigger) -> Self {
        Self { stdout: Arc::default(), on_failure }
    }

    /// Prints each line of a pipe behind `label`, until the pipe ends or breaks.
    pub fn copy(&self, pipe: impl Read, label: &str) {
        let mut pipe = BufReader::new(pipe);
        while let Some(mut piece) = next_piece(&mut pipe) {
            // Hold the lock for the whole line, so that the lines of two children do not mix.
            let mut stdout = self.lock();
            stdout.write(label.as_bytes());
            stdout.write(&piece);
            while !piece.ends_with(b"\n") {
                // If the child has died within a line, end that line.
                piece = next_piece(&mut pipe).unwrap_or_else(|| b"\n".to_vec());
                stdout.write(&piece);
            }
            if stdout.has_failed() {
                self.on_failure.fire();
            }
        }
    }

    /// Works like [`Stdout::finish`].
    pub fn finish(&self) -> Exit {
        self.lock().finish()
    }

    fn lock(&self) -> MutexGuard<'_, Stdout> {
        self.stdout.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads up to the end of a line, but `PIECE_BYTES` at most. Returns `None` if the pipe has ended
/// or broken.
fn next_piece(pipe: impl BufRead) -> Option<Vec<u8>> {
    let mut piece = Vec::new();
    let length = pipe.take(PIECE_BYTES).read_until(b'\n', &mut piece).ok()?;
    (length > 0).then_some(piece)
}
