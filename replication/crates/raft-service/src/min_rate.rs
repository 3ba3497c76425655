//! The minimum rate at which a client must send a large request or read a large response. Such a
//! transfer occupies memory on the server that other clients may be waiting for. For responses, the
//! rate is enforced only when that memory is needed.

use std::time::Duration;

const BYTES_PER_SECOND: u32 = 16 << 10;

/// How far a client may fall behind the minimum rate.
pub(crate) const MAX_LAG: Duration = Duration::from_secs(10);

/// The longest time for which a client may stop reading a response, provided that it is far enough
/// ahead of the minimum rate.
///
/// Even a client that reads steadily appears to pause if it has a large receive buffer, because its
/// kernel accepts more data only after a large part of that buffer has been emptied.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Returns how long a transfer of this size takes at the minimum rate.
pub(crate) fn time_for(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / BYTES_PER_SECOND
}
