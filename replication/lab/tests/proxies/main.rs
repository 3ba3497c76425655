//! Runs the example `bookings` behind nginx and haproxy, and lets Prometheus watch it.
//!
//! The proxies get Debian's configuration plus the code blocks of
//! `replication/docs/operating/proxies.md`, unchanged. Each test creates its own network and
//! mounts, so it needs root. It builds the example, unless `PROGRAMS` is a directory that contains
//! it.

mod alerts;
mod deployment;
mod faults;
mod health_checks;
mod load;
mod proxy;
mod requests;
