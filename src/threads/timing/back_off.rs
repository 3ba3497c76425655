//! Reduces contention on the inbox and the outboxes, which the server's threads share with the
//! application.

use std::thread;
use std::time::{Duration, Instant};

/// The longest that a thread backs off.
const BACK_OFF: Duration = Duration::from_micros(100);

/// Yields the processor repeatedly, to give the thread at the other end of a channel time to catch
/// up. The closure `done` reports that thread's progress, as the number of envelopes that it has
/// added or removed. The wait ends when the progress reaches `enough`, when the other thread turns
/// out to be slow, or after `BACK_OFF`.
///
/// When two threads on different cores work on neighbouring slots of a channel, every envelope
/// moves a cache line from one core to the other, which makes the channel several times slower.
/// The wait gives the other thread time to move on to slots that are further away.
pub(crate) fn back_off(done: impl Fn() -> usize, enough: usize) {
    let start = Instant::now();
    let before = done();
    let mut now = done();
    while now < enough && is_fast(now.saturating_sub(before), start.elapsed()) {
        thread::yield_now();
        now = done();
    }
}

/// Returns whether `back_off` should keep waiting. The thread at the other end of the channel has
/// handled `done` envelopes in the time `elapsed`. Waiting pays off only while that thread handles
/// at least one envelope per microsecond.
fn is_fast(done: usize, elapsed: Duration) -> bool {
    done as u128 >= elapsed.as_micros() && elapsed < BACK_OFF
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_backs_off_briefly_and_only_from_a_fast_thread() {
        assert!(is_fast(0, Duration::ZERO));
        assert!(is_fast(20, Duration::from_micros(20)));
        assert!(!is_fast(20, Duration::from_micros(21)));
        assert!(!is_fast(usize::MAX, BACK_OFF));
    }
}
