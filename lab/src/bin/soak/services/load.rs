//! The calls and messages that the services send each other.
//!
//! With the default options, an inbox holds 4,096 messages or 8 MiB, and a send window 8 MiB.

use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

/// The pause between two calls of one kind.
pub const CALL_INTERVAL: Duration = Duration::from_millis(100);

/// The ways to make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Ask,
    AskAny,
    FailFast,
    Caller,
    /// A `Caller` with a short timeout.
    Hasty,
    /// A `Caller` without results.
    Detached,
}

impl Kind {
    pub const ALL: [Self; 6] =
        [Self::Ask, Self::AskAny, Self::FailFast, Self::Caller, Self::Hasty, Self::Detached];

    pub fn timeout(self) -> Duration {
        Duration::from_millis(if self == Self::Hasty { 300 } else { 6_000 })
    }
}

/// What a handler does with a question or a message.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Order {
    Succeed,
    Fail,
    Panic,
    /// This server declines, and any other succeeds.
    DeclineAt(Pid),
    /// The message costs the service this much time, however many handlers it has.
    Take(Duration),
    /// The handler never returns if its service is stopping.
    HangInStop,
}

/// Equal messages that leave without a pause.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Burst {
    pub len: usize,
    pub order: Order,
    /// How many bytes follow the payload of each message.
    pub padding: usize,
}

impl Burst {
    /// The steady load.
    pub const USUAL: Self = Self::of(25, Order::Succeed);

    /// Fits into an inbox, and keeps the handlers busy for 12 s.
    pub const BACKLOG: Self = Self::slow(600, 20);

    /// Keeps the handlers busy for 3 s.
    pub const SHORT_BACKLOG: Self = Self::slow(150, 20);

    /// Exceeds an inbox or a send window, but is quick to handle.
    pub const FLOOD: Self = Self { padding: 256 << 10, ..Self::of(40, Order::Succeed) };

    /// Exceeds an inbox by so much that its last message gets in only after 10 s.
    pub const SLOW_FLOOD: Self = Self { padding: 256 << 10, ..Self::slow(132, 100) };

    /// Blocks all handlers for 15 s: well beyond the linger time and the 8 s of a stop in trouble.
    pub const PAUSE: Self = Self::slow(3, 5_000);

    pub const fn of(len: usize, order: Order) -> Self {
        Self { len, order, padding: 0 }
    }

    const fn slow(len: usize, millis_per_message: u64) -> Self {
        Self::of(len, Order::Take(Duration::from_millis(millis_per_message)))
    }
}
