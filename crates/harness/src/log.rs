//! Lets a test read the log of its own servers, while other tests run without a subscriber.

use std::sync::LazyLock;

use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

/// Call this before you create a subscriber for one thread.
///
/// While only one subscriber exists, `tracing` disables a log statement for all threads if the first
/// thread to reach it has no subscriber. So this keeps a second one alive.
pub fn keep_log_enabled() {
    static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND);
}
