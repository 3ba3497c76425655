//! Tests `raft-service-client`, the example `bookings_client` and the files in `clients/`, with
//! real and scripted servers.

mod calls;
mod cluster;
mod drivers;
mod examples;
mod languages;
mod scripted;
