//! zenoh and message-io. `lab/README.md` says which other settings were tried.

mod message_io;
mod zenoh;

use anyhow::Result;
use lab::servers::Servers;
use lab::table::Table;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Endpoint, Layout};
use crate::traffic::Traffic;
use message_io::Connections;
use zenoh::Transport;

const BATCHING: Rival = Rival::Zenoh(Transport::Batching);
const LOW_LATENCY: Rival = Rival::Zenoh(Transport::LowLatency);
const ONE_WAY: Rival = Rival::MessageIo(Connections::OneWay);
const TWO_WAY: Rival = Rival::MessageIo(Connections::TwoWay);

/// A rival with one of its settings.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rival {
    Zenoh(Transport),
    MessageIo(Connections),
}

impl Rival {
    pub const fn name(self) -> &'static str {
        match self {
            BATCHING => "zenoh, batching",
            LOW_LATENCY => "zenoh, low latency",
            ONE_WAY => "message-io, one-way connections",
            TWO_WAY => "message-io, two-way connections",
        }
    }

    pub fn connect(self, layout: Layout, servers: &Servers) -> Result<Vec<Endpoint>> {
        match self {
            Self::Zenoh(transport) => zenoh::connect(layout, servers, transport),
            Self::MessageIo(connections) => message_io::connect(layout, servers, connections),
        }
    }
}

/// Returns the settings that can be the fastest for this traffic. Each takes its own turns.
pub fn settings_for(traffic: Traffic) -> &'static [Rival] {
    match traffic {
        Traffic::Flood(Layout { senders: 1, .. }) | Traffic::Line { .. } => &[BATCHING, ONE_WAY],
        // Without batches, zenoh cannot keep up with such rates.
        Traffic::Flood(_) | Traffic::Paced { per_second: 100_000.. } => {
            &[BATCHING, ONE_WAY, TWO_WAY]
        }
        Traffic::Paced { .. } | Traffic::PingPong => &[BATCHING, LOW_LATENCY, ONE_WAY, TWO_WAY],
        // Their inboxes cannot hold back a message that arrives early, for the next barrier.
        Traffic::Barrier { .. } => &[],
    }
}

/// Leaves one column for each rival, which has its best setting in each row.
pub fn keep_fastest_settings(mut table: Table) -> Table {
    table.keep_fastest(&[BATCHING.name(), LOW_LATENCY.name()], "zenoh");
    table.keep_fastest(&[ONE_WAY.name(), TWO_WAY.name()], "message-io");
    table
}
