//! Loading a configuration.

use std::cell::LazyCell;
use std::fs;

use criterion::{Criterion, Throughput};
use raft_cluster::{Config, SecretKey};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Measures reading and checking a file that is in the page cache.
pub fn load(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("load a configuration");
    for total in [3, 100, 1_000] {
        // A run that skips this benchmark need not generate the keys.
        let file = LazyCell::new(|| write_file(total));
        group.throughput(Throughput::Elements(total));
        group.bench_function(format!("{total} servers with keys"), |bencher| {
            let path = file.path();
            bencher.iter(|| Config::load(path).expect("it is valid"));
        });
    }
    group.finish();
}

fn write_file(total: u64) -> NamedTempFile {
    let servers: Vec<_> = (1..=total).map(server).collect();
    let config = json!({"object": {"total": total, "Servers": servers}});
    let file = NamedTempFile::new().expect("there is a temporary folder");
    fs::write(&file, format!("{config:#}")).expect("the file is writable");
    file
}

fn server(pid: u64) -> Value {
    let key = SecretKey::generate().expect("the system has random numbers").public_key();
    json!({"mypid": pid, "url": format!("db-{pid}.example:4001"), "public_key": key.to_string()})
}
