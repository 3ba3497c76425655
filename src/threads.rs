//! The two threads of a server, and the channels between them.
//!
//! The [output] thread moves envelopes from the outboxes to the peers. The [input] thread moves
//! envelopes from the peers to the inbox. It also sends [feedback](channels::feedback) to the
//! output thread, such as the acknowledgements that have arrived.
//!
//! Each thread runs a loop, and one iteration of that loop is called a *turn*. A turn does all the
//! work that is due and never blocks. Because the threads wait only between turns, the simulation
//! can run the same turns in virtual time, without real threads.
//!
//! The other modules support the two threads:
//!
//! | module | holds |
//! |---|---|
//! | [`calls`] | the open calls |
//! | [`channels`] | the messages to the two threads, and between them |
//! | [`stop`] | the deadlines of a drain, and the waits of an ending |
//! | [`reporting`] | the counters and events with which the threads inform the application |
//! | [`timing`] | the clock, the detection of suspensions, and the ways to wait |
//! | [`peer_table`] | a thread's peers, each with the time at which it is next due |
//! | [`config_change`] | a change of the cluster, on its way through both threads |
//! | [`shared`] | the options and the shared state from which both threads are built |

pub(crate) mod calls;
pub(crate) mod channels;
pub(crate) mod config_change;
pub(crate) mod input;
pub(crate) mod output;
pub(crate) mod peer_table;
pub(crate) mod reporting;
pub(crate) mod shared;
pub(crate) mod stop;
pub(crate) mod timing;
