//! Tests the decisions of the client in virtual time.

mod commands;
mod failover;
mod ids;
mod watches;
mod world;
