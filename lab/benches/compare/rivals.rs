//! zenoh and message-io. `lab/README.md` explains their settings.

mod message_io;
mod zenoh;

use anyhow::Result;
use lab::servers::Servers;
use lab::table::Table;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Endpoint, Layout};
use message_io::Connections;
use zenoh::Transport;

pub const BATCHING: Rival = Rival::Zenoh(Transport::Batching);
pub const LOW_LATENCY: Rival = Rival::Zenoh(Transport::LowLatency);
pub const ONE_WAY: Rival = Rival::MessageIo(Connections::OneWay);
pub const TWO_WAY: Rival = Rival::MessageIo(Connections::TwoWay);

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

/// Leaves one column for each rival, which has its best setting in each row.
pub fn keep_fastest_settings(mut table: Table) -> Table {
    table.keep_fastest(&[BATCHING.name(), LOW_LATENCY.name()], "zenoh");
    table.keep_fastest(&[ONE_WAY.name(), TWO_WAY.name()], "message-io");
    table
}
