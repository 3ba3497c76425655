//! Runs a service in a process of its own, which executes the calling test again.

use std::process::{self, Command, Stdio};
use std::{env, thread};

use harness::{BOUND, Site};
use raft_cluster::{BoxError, Config, Pid, SecretKey, Service, Stop};

/// If this variable is set, a test runs the service with that pid instead.
const PID_VARIABLE: &str = "SERVICE_PID";

/// If this variable is set, the service has the default stop, instead of a generous timeout.
pub const DEFAULT_STOP_VARIABLE: &str = "SERVICE_DEFAULT_STOP";

/// Returns the command that starts the calling test's program as server `pid`.
pub fn command(site: &Site, pid: Pid) -> Command {
    let mut command = site.command(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap(), "--nocapture", "--quiet"]);
    command.env(PID_VARIABLE, pid.to_string()).stdin(Stdio::piped());
    command
}

/// In a process from [`command`], runs the program, and exits as if it were `main`.
pub fn divert_to(program: fn(Service, Pid) -> Result<(), BoxError>) {
    let Ok(pid) = env::var(PID_VARIABLE) else { return };
    let pid = pid.parse().unwrap();
    let config = Config::load("config.json").unwrap();
    let mut service = Service::new(&config, pid, Stop::on_signals().unwrap())
        .options(|server| server.peer_timeout(BOUND));
    if env::var(DEFAULT_STOP_VARIABLE).is_err() {
        service = service.stop_timeout(BOUND);
    }
    // Only a site with TLS has this file.
    if let Ok(key) = SecretKey::load(format!("server-{pid}.key")) {
        service = service.options(|server| server.secret_key(key));
    }
    if let Err(error) = program(service, pid) {
        eprintln!("Error: {error:?}");
        process::exit(1);
    }
    process::exit(0);
}

/// Returns the entries of a ledger that begin with this verb, without the verb.
pub fn entries<'a>(ledger: &'a [String], verb: &str) -> Vec<&'a str> {
    ledger.iter().filter_map(|line| line.strip_prefix(verb)?.strip_prefix(' ')).collect()
}

/// Returns the lines of stderr other than the events of server `pid` and the notice of its stop.
pub fn complaints(stderr: &[String], pid: Pid) -> Vec<&String> {
    let harmless = format!("raft-cluster: server {pid}: ");
    stderr.iter().filter(|line| !line.starts_with(&harmless) || line.contains("returned")).collect()
}
