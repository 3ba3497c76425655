//! Real servers with threads, sockets and disks work together. Everything else is shown in the
//! simulation.

mod admin;
mod backups;
mod commands;
mod directories;
mod guarantees;
mod keys;
mod long_log;
mod membership;
mod metrics;
mod options;
mod programs;
mod rehearsals;
mod rules;
mod snapshots;
mod state_machine;
mod support;
mod waiting;
