//! The two threads of a server, and the channels between them.
//!
//! The [output] thread moves envelopes from the outboxes to the peers. The [input] thread moves
//! envelopes from the peers to the inbox. It also sends [feedback] to the output thread, such as
//! the acknowledgements that have arrived.
//!
//! Each thread runs a loop, and one iteration of that loop is called a *turn*. A turn does all the
//! work that is due and never blocks. Because the threads wait only between turns, the simulation
//! can run the same turns in virtual time, without real threads.

pub(crate) mod asker_tracker;
mod back_off;
pub(crate) mod busy_poll;
pub(crate) mod calls;
pub(crate) mod clock;
pub(crate) mod config_change;
pub(crate) mod counters;
pub(crate) mod drain;
pub(crate) mod ending;
pub(crate) mod events;
pub(crate) mod feedback;
pub(crate) mod flush;
pub(crate) mod input;
pub(crate) mod input_command;
pub(crate) mod output;
pub(crate) mod output_request;
pub(crate) mod peer_table;
pub(crate) mod rejections;
pub(crate) mod shared;
pub(crate) mod suspension;
