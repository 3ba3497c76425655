//! The parameters that a seed determines: the number of servers, their limits, and the faults.

use std::time::Duration;

use fastrand::Rng;

use crate::link::{FrameSizes, Limits};

pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RECONNECT_GRACE: Duration = Duration::from_millis(500);

/// How long a server that leaves waits for its peers.
pub(super) const LINGER: Duration = Duration::from_secs(5);

/// The faults of the servers and of the network between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// One direction between two servers loses everything for a while.
    CutOneWay,
    /// Both directions between two servers lose everything for a while.
    CutBothWays,
    /// One server is cut off from all others.
    Isolate,
    /// One direction delivers nothing for a while, and then everything.
    Stall,
    /// The connections between two servers break. Some or all frames in flight are lost.
    Reset,
    /// A socket accepts everything and sends nothing, until it is replaced.
    Stick,
    Kill,
    /// A new process takes over an address. The old one keeps running, but hears nothing.
    TakeOver,
    /// The process does not run for a while.
    Pause,
    /// The application does not read for a while.
    StopReading,
    /// The application drops its inbox.
    DropInbox,
    /// The server leaves in order, and starts again later.
    Leave,
    /// The server shuts down without waiting for what its peers still send. The application may
    /// continue to send.
    ShutDown,
    /// The application sends whenever there is room, for a while.
    Flood,
    /// A server removes a peer from its list for a while.
    Unlist,
    /// A server gets another address for a peer.
    Reroute,
}

const FAULTS: [Fault; 16] = [
    Fault::CutOneWay,
    Fault::CutBothWays,
    Fault::Isolate,
    Fault::Stall,
    Fault::Reset,
    Fault::Stick,
    Fault::Kill,
    Fault::TakeOver,
    Fault::Pause,
    Fault::StopReading,
    Fault::DropInbox,
    Fault::Leave,
    Fault::ShutDown,
    Fault::Flood,
    Fault::Unlist,
    Fault::Reroute,
];

/// The largest message that any server accepts, in bytes.
const LARGEST: u32 = 3_000;
/// The same for seeds with bulk transfers.
const BULK: u32 = 30_000;

/// The size above which payloads are sent one at a time, in bytes.
const LARGE: usize = 1_000;

/// The frame sizes of a cluster. The first ones split many messages, the last ones none.
const FRAMES: [FrameSizes; 3] =
    [FrameSizes { min: 100, max: 400 }, FrameSizes { min: 400, max: 4_000 }, FrameSizes::DEFAULT];

/// The windows of a cluster, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Windows {
    Same(usize),
    /// Servers can have different windows. A sender that exceeds the window of its peer has to
    /// resend.
    Various,
}

/// The clocks that determine incarnations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WallClock {
    Steady,
    /// Some processes have smaller incarnations than earlier ones.
    SetBack,
}

/// The parameters of one seed.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) servers: u32,
    /// Whether some servers start later than others.
    pub(super) late_starts: bool,
    /// How long faults happen.
    pub(super) chaos: Duration,
    /// The longest time from one fault to the next.
    pub(super) fault_interval: Duration,
    /// The faults that can happen. Each seed has only some of them, so that each also occurs
    /// without the others.
    pub(super) faults: Vec<Fault>,
    /// The clock that determines the incarnations of new processes.
    pub(super) clock: WallClock,
    /// The percentage of frames that are lost.
    pub(super) loss: u32,
    /// The percentage of frames that arrive twice.
    pub(super) repeats: u32,
    /// The percentage of frames that later ones overtake.
    pub(super) detours: u32,
    /// The longest transit time of a frame.
    pub(super) delay: Duration,
    /// The longest time for which an application ignores its channels.
    pub(super) think_time: Duration,
    /// Whether all servers have the same window.
    pub(super) windows: Windows,
    /// The capacity of an outbox, in envelopes.
    pub(super) outbox: usize,
    /// The capacity of an inbox, in envelopes.
    pub(super) inbox: usize,
    /// The idle timeout, if there is one.
    pub(super) idle_timeout: Option<Duration>,
    /// Whether one of the applications stops reading its inbox while the servers leave.
    pub(super) joins_unread: bool,
    /// The frame sizes.
    pub(super) frames: FrameSizes,
    /// The largest message that any server accepts, in bytes.
    pub(super) largest: u32,
    /// The capacity of each link in bytes per second, if it is limited.
    pub(super) rate: Option<u64>,
    /// If set, half of the messages have this length in bytes, like the chunks of a file.
    pub(super) chunk: Option<usize>,
    /// Whether the applications open additional outboxes, each for one peer.
    pub(super) lanes: bool,
    /// Whether some envelopes are for one process only, or return instead of waiting.
    pub(super) delivery_options: bool,
    /// Whether the applications ask each other questions.
    pub(super) questions: bool,
    /// The capacity of the channel between the threads of a server.
    pub(super) feedback: usize,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let pick = |rng: &mut Rng, choices: &[u32]| choices[rng.usize(..choices.len())];
        let millis = |rng: &mut Rng, choices| Duration::from_millis(pick(rng, choices).into());
        Self {
            servers: pick(rng, &[2, 2, 2, 3, 3, 4]),
            late_starts: true,
            chaos: millis(rng, &[2_000, 8_000, 15_000]),
            fault_interval: millis(rng, &[300, 1_000, 4_000]),
            faults: FAULTS.into_iter().filter(|_| rng.u32(..3) == 0).collect(),
            clock: if rng.u32(..6) == 0 { WallClock::SetBack } else { WallClock::Steady },
            loss: pick(rng, &[0, 0, 2, 10, 30]),
            repeats: pick(rng, &[0, 0, 5, 20]),
            detours: pick(rng, &[0, 0, 5, 30]),
            delay: millis(rng, &[1, 10, 200]),
            think_time: millis(rng, &[50, 200, 1_000]),
            windows: if rng.u32(..4) == 0 {
                Windows::Various
            } else {
                Windows::Same(draw_window(rng))
            },
            outbox: pick(rng, &[1, 8, 1_000]) as usize,
            inbox: pick(rng, &[1, 4, 1_000]) as usize,
            idle_timeout: (rng.u32(..6) == 0).then(|| millis(rng, &[1_500, 2_000, 6_000])),
            joins_unread: rng.u32(..4) == 0,
            feedback: pick(rng, &[1, 2, 8]) as usize,
            frames: FRAMES[rng.usize(..FRAMES.len())],
            largest: LARGEST,
            lanes: rng.bool(),
            delivery_options: rng.bool(),
            rate: [None, None, None, Some(100_000), Some(10_000)][rng.usize(..5)],
            // Another generator is used, so that the other parameters of each seed stay the same.
            questions: Rng::with_seed(!rng.get_seed()).u32(..3) == 0,
            chunk: Rng::with_seed(rng.get_seed() ^ 1)
                .choice([None, None, Some(300), Some(900)])
                .flatten(),
        }
    }

    /// Replaces all faults with slow links.
    pub(super) fn slowed_down(self, rng: &mut Rng) -> Self {
        Self {
            faults: Vec::new(),
            clock: WallClock::Steady,
            late_starts: false,
            loss: 0,
            repeats: 0,
            detours: 0,
            windows: Windows::Same(draw_window(rng)),
            idle_timeout: None,
            delivery_options: false,
            rate: Some([3_000, 10_000, 100_000][rng.usize(..3)]),
            ..self
        }
    }

    /// Two servers send large messages beside short ones, and their connections break again and
    /// again. So the congestion window grows to many frames, and restarts in the middle of a
    /// message.
    pub(super) fn with_bulk(self, rng: &mut Rng) -> Self {
        Self {
            servers: 2,
            late_starts: true,
            faults: vec![Fault::Reset, Fault::Stick],
            fault_interval: Duration::from_millis(300),
            windows: Windows::Same(60_000),
            frames: FRAMES[0],
            largest: BULK,
            outbox: 8,
            inbox: 1_000,
            think_time: Duration::from_millis(50),
            lanes: true,
            chunk: None,
            rate: Some([100_000, 1_000_000][rng.usize(..2)]),
            ..self.slowed_down(rng)
        }
    }

    pub(super) fn is_bulk(&self) -> bool {
        self.largest == BULK
    }

    /// Removes the faults of the servers. The network keeps its faults.
    pub(super) fn without_server_faults(self) -> Self {
        Self { faults: Vec::new(), clock: WallClock::Steady, idle_timeout: None, ..self }
    }

    /// Two servers that send all the time, without faults.
    pub(super) fn undisturbed(self, rng: &mut Rng) -> Self {
        let think_time = Duration::from_millis(50);
        Self { servers: 2, think_time, rate: None, ..self.slowed_down(rng) }
    }
}

fn draw_window(rng: &mut Rng) -> usize {
    [600, 2_000, 8_000][rng.usize(..3)]
}

/// Draws the limits of one server, which may differ from those of its peers.
pub(super) fn draw_limits(rng: &mut Rng, plan: &Plan) -> Limits {
    let window = match plan.windows {
        Windows::Same(window) => window,
        Windows::Various => draw_window(rng),
    };
    let max_message = if plan.is_bulk() { BULK } else { [120, 400, LARGEST][rng.usize(..3)] };
    let min_backlog = window / [1, 2, 4][rng.usize(..3)];
    Limits {
        window,
        min_backlog,
        frames: plan.frames,
        max_message,
        large_message: LARGE,
        heartbeat: HEARTBEAT,
        peer_timeout: PEER_TIMEOUT,
        reconnect_grace: RECONNECT_GRACE,
    }
}

/// Draws a time of at most `most`.
pub(super) fn up_to(rng: &mut Rng, most: Duration) -> Duration {
    Duration::from_micros(rng.u64(..=u64::try_from(most.as_micros()).unwrap()))
}
