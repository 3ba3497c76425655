//! Tests the decisions of the client in virtual time.

mod commands;
mod failover;
mod ids;
mod names;
mod timeouts;
mod watches;
mod world;
