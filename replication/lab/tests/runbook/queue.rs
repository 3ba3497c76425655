//! A cluster of the program `jobs`, its later releases, and its clients.

use std::path::Path;

use replication_lab::jobs::{Command, Jobs};

use crate::site::Site;

pub type Client = raft_service_client::Client<Command, u64, (), Jobs>;

pub const SHOP: &str = "the-token-of-the-shop";
pub const SCRIPT: &str = "the-token-of-a-faulty-script";

pub const CORRECTED: &str = env!("CARGO_BIN_EXE_jobs-corrected");
pub const WRONG_IDS: &str = env!("CARGO_BIN_EXE_jobs-wrong-ids");

/// Runs a test with a new cluster of the first release.
pub fn with_queue(test: impl FnOnce(&Site)) {
    let prepare = format!(
        r#"./raftctl init jobs --options '--insecure --tokens clients/tokens --drain 0'
        printf '%s\n' '{SHOP} name=shop' '{SCRIPT} name=script' >clients/tokens"#
    );
    Site::with_program(Path::new(env!("CARGO_BIN_EXE_jobs")), &prepare, |site| {
        site.follow("First start");
        test(site);
    });
}

/// Puts the next release where the book expects it, and selects it.
pub fn stage_release(site: &Site, program: &str) {
    site.run(&format!("install '{program}' releases/$name-2"));
    site.select_release(2);
}

pub fn client(token: &str) -> Client {
    Client::builder((1..=3).map(url)).token(token).build().unwrap()
}

/// Adds a job, and returns its id.
pub fn enqueue(name: &str) -> u64 {
    let command = Command::Enqueue { name: name.to_owned(), delay_seconds: 60 };
    client(SHOP).propose(&command).unwrap()
}

/// Checks the names of all jobs, in the order of their ids.
#[track_caller]
pub fn assert_jobs(names: &[&str]) {
    let jobs = client(SHOP).query(&()).unwrap();
    assert_eq!(Vec::from_iter(jobs.values()), names);
}

/// Returns the body of one server's answer to a query with this token.
pub fn query_as(site: &Site, machine: u32, token: &str) -> String {
    site.run(&format!(
        "curl -s --oauth2-bearer {token} --json null http://10.0.0.{machine}:8080/v1/query"
    ))
}

fn url(pid: u32) -> String {
    format!("http://10.0.0.{pid}:8080")
}
