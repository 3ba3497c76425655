//! How the two threads tell the application what happens.
//!
//! [`counters`] holds the numbers behind the statistics, and [`events`] is the bounded queue of
//! events. [`rejections`] combines many rejected frames and connections into few events.

pub(crate) mod counters;
pub(crate) mod events;
pub(crate) mod rejections;
