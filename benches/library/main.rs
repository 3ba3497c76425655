//! Measures the library without TLS, over TCP on loopback: `cargo bench`.
//!
//! Criterion compares the results with the previous run. `lab/` compares with other libraries.

mod calls;
mod cluster;
mod config;
mod job;
mod json;
mod lifecycle;
mod messages;

use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};

/// Configures short runs, so that they can be repeated after each change.
fn short() -> Criterion {
    let criterion = Criterion::default().sample_size(10);
    criterion.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2))
}

criterion_group! {
    name = benches;
    config = short();
    targets =
        messages::throughput,
        messages::outbox_to,
        messages::round_trip,
        messages::flush,
        messages::barrier,
        calls::ask,
        json::encode_and_parse,
        json::ask,
        job::beside_server,
        config::load,
        lifecycle::start_and_end,
}
criterion_main!(benches);
