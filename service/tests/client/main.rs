//! Tests `raft-client`, the example `bookings_client` and the Python client of `HTTP.md` with real servers.

mod calls;
mod cluster;
mod examples;
