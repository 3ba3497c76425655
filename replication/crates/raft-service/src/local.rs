//! Runs a whole cluster in one process, to try a service or to examine a backup.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{panic, thread};

use raft_replica::backup::{Rehearsal, RestoreOptions, RestoreTime};
use raft_replica::options::ReplicaSettings;
use raft_replica::{Config, Pid, ReadError, Replica, SecretKey, ServerEntry};
use raft_terminal::STDOUT;
use serde::Serialize;
use serde_json::json;

use crate::api::Access;
use crate::caller::Caller;
use crate::error::{Context, Error};
use crate::options::{HttpSettings, Options, Settings};
use crate::replay;
use crate::sample::samples;
use crate::server::{Extensions, Server};
use crate::service::Service;

/// Server N listens on port `BASE_PORT + N`. If that port is taken, the server uses any free port.
const BASE_PORT: u16 = 8080;

/// The options of `--local`.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
#[group(conflicts_with = Options::GROUP)]
pub(crate) struct LocalOptions {
    /// Run N temporary servers on this machine, and print `curl` commands to try
    #[arg(long, value_name = "N", required = false, value_parser = clap::value_parser!(u16).range(1..=9))]
    local: u16,
    /// Start the temporary servers from a backup
    ///
    /// The servers run no workers, and fire no deadlines that lie after the end of the backup.
    #[arg(long, value_name = "FILE", requires = "local")]
    from: Option<PathBuf>,
    /// Leave out the entry of the backup with this index, and all later ones
    #[arg(long, value_name = "INDEX", requires = "from")]
    before: Option<u64>,
    /// Instead of serving, write checksums of the responses and the state to this file, and exit
    ///
    /// `raftctl rehearse` uses this to compare two releases.
    #[arg(long, value_name = "FILE", requires = "from")]
    replay_report: Option<PathBuf>,
    /// Also write the final state of the replay to this file, as a backup
    #[arg(long, value_name = "FILE", requires = "replay_report")]
    replay_backup: Option<PathBuf>,
    /// Also try to decode the commands in this report of another release
    #[arg(long, value_name = "FILE", requires = "replay_report")]
    replay_commands: Option<PathBuf>,
}

/// Runs the cluster of `--local` in a temporary directory until a signal arrives or a server fails,
/// and then deletes the directory. With `--replay-report`, this replays a backup and returns
/// without serving clients.
pub(crate) fn run<S: Service>(
    options: &LocalOptions,
    new_state: impl Fn() -> S,
    mut extensions: Extensions<S>,
) -> Result<(), Error> {
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    if let (Some(backup), Some(report)) = (&options.from, &options.replay_report) {
        let server = plan(1, directory.path())?.remove(0).replica;
        restore(backup, options.before, &server)?;
        let files = replay::Files {
            backup,
            before: options.before,
            report,
            save: options.replay_backup.as_deref(),
            other_report: options.replay_commands.as_deref(),
        };
        return replay::run(&server, extensions, new_state(), files);
    }
    let mut plan = plan(options.local, directory.path())?;
    let rehearsal = options.from.is_some().then(Rehearsal::new);
    for settings in &mut plan {
        settings.rehearsal.clone_from(&rehearsal);
    }
    if let Some(backup) = &options.from {
        restore(backup, options.before, &plan[0].replica)?;
        // Run no workers on a restored backup. They would repeat side effects of the real cluster,
        // such as sending the mails that were in its outbox when the backup was taken.
        extensions.workers.clear();
    }
    // Each server's `public_url` uses `127.0.0.1`, and a browser treats `localhost` as a different
    // origin. Allow the `localhost` origins as well, so that a web page loaded under either name
    // can call all servers.
    for settings in &plan {
        let address = settings.http.socket.local_addr().context("cannot find a free port")?;
        extensions.api.origins.push(format!("http://localhost:{}", address.port()));
    }
    let mut servers = Vec::new();
    for settings in plan {
        let mut server = Server::with_settings(settings, &extensions, new_state())?;
        // Stop at SIGHUP, because a cluster that outlived its terminal would keep its ports
        // occupied. The signal normally reloads the certificate and the tokens, but a local cluster
        // has neither.
        server.stop_at_hangup()?;
        servers.push(server);
    }

    let urls: Vec<_> = servers.iter().map(Server::url).collect();
    let is_accepted = |command: &S::Command| {
        S::may_propose(&Caller::ANYONE, command) && S::check(command).is_ok()
    };
    let commands = to_json(samples::<S::Command>().filter(is_accepted));
    let queries = to_json(samples::<S::Query>());
    let text = introduction(&urls, directory.path(), &commands, &queries);
    let replicas: Vec<_> = servers.iter().map(|server| Arc::clone(server.replica())).collect();

    let stop_all = || {
        for replica in &replicas {
            replica.shutdown();
        }
    };
    // If one server fails, stop all of them. Nothing would restart the failed server, and this
    // function cannot return the error until the threads of all servers have ended.
    let serve = |server: Server<S>| server.serve(&extensions).inspect_err(|_| stop_all());

    thread::scope(|scope| {
        let start = |server| thread::Builder::new().spawn_scoped(scope, || serve(server));
        let threads: Result<Vec<_>, _> = servers.into_iter().map(start).collect();
        let is_ready = threads.is_ok() && replicas.iter().all(|replica| catches_up(replica));
        if is_ready {
            STDOUT.print(text);
        } else {
            // Stop the servers that are still running, because `thread::scope` would otherwise wait
            // for them forever.
            stop_all();
        }
        for thread in threads.context("cannot start a thread")? {
            thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))?;
        }
        Ok(())
    })
}

fn restore(backup: &Path, before: Option<u64>, first: &ReplicaSettings) -> Result<(), Error> {
    let failed = format!("cannot start from {}", backup.display());
    let file = File::open(backup).context(&failed)?;
    // Keep the time of the backup. By default, a restore refuses a backup whose time is ahead of
    // this machine's clock, but a clock difference should not prevent anyone from examining a
    // backup.
    let mut options = RestoreOptions::new().time(RestoreTime::Keep);
    if let Some(index) = before {
        options = options.before(index);
    }
    let prepared = options.prepare(file, &first.directory, &first.config, first.pid);
    prepared.context(&failed)?.commit().context(&failed)?;
    Ok(())
}

/// Blocks until the server has caught up with the cluster. There is no timeout, because loading a
/// large backup can take a long time. Returns `false` if the server stops first, for example
/// because of a panic or a signal.
fn catches_up<S: Service>(replica: &Replica<S>) -> bool {
    loop {
        match replica.read(|_| ()) {
            Err(ReadError::TimedOut) => {}
            result => return result != Err(ReadError::Stopped),
        }
    }
}

/// Returns the settings for a local cluster of `count` servers, with their client ports already
/// bound.
///
/// Each server gets a newly generated key, because servers without keys can only communicate if the
/// feature `zmq` is enabled.
fn plan(count: u16, directory: &Path) -> Result<Vec<Settings>, Error> {
    let mut builder = Config::builder();
    let mut servers = Vec::new();
    for number in 1..=count {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, BASE_PORT + number))
            .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .context("cannot find a free port")?;
        let address = socket.local_addr().context("cannot find a free port")?;
        let url = format!("ipc://{}/{number}.socket", directory.display());
        let info = json!({"public_url": format!("http://{address}")});
        let pid = Pid::new(number.into());
        let key = SecretKey::generate().context("cannot generate a key")?;
        builder = builder.entry(ServerEntry::new(pid, url).public_key(key.public_key()).info(info));
        servers.push((pid, key, socket));
    }
    let config = builder.build().context("cannot configure the servers")?;
    let servers = servers.into_iter();
    Ok(servers.map(|(pid, key, socket)| settings(&config, pid, key, socket, directory)).collect())
}

fn settings(
    config: &Config,
    pid: Pid,
    key: SecretKey,
    socket: TcpListener,
    directory: &Path,
) -> Settings {
    let replica = ReplicaSettings {
        config: config.clone(),
        pid,
        directory: directory.join(pid.to_string()),
        is_join_only: false,
        leader_priority: None,
        election_timeout: None,
        secret_key: Some(key),
    };
    let access = Access::Loopback;
    let http = HttpSettings {
        socket,
        monitoring_socket: None,
        certificate: None,
        access,
        drain: Duration::ZERO,
    };
    Settings { replica, http, rehearsal: None }
}

/// Encodes each value as JSON. Skips consecutive duplicates, and values that JSON cannot express.
fn to_json(values: impl Iterator<Item = impl Serialize>) -> Vec<String> {
    let mut bodies: Vec<_> =
        values.filter_map(|value| serde_json::to_string(&value).ok()).collect();
    bodies.dedup();
    bodies
}

fn introduction(
    urls: &[String],
    directory: &Path,
    commands: &[String],
    queries: &[String],
) -> String {
    let mut lines = Vec::new();
    for (pid, url) in (1..).zip(urls) {
        lines.push(format!("server {pid}: {url}"));
    }
    let first = &urls[0];
    let last = &urls[urls.len() - 1];

    lines.extend(command_lines(first, last, commands));
    lines.push("\nEvery server has the result:\n".to_owned());
    let query_url = format!("{last}/v1/query");
    if queries.is_empty() {
        lines.push(format!("(There is no example of a query. Post its JSON to {query_url}.)"));
    }
    for query in queries {
        lines.push(curl(&query_url, query));
    }
    lines.push(format!(
        "\nThe data is in {}. Ctrl-C stops the servers, and deletes it.",
        directory.display()
    ));
    lines.join("\n")
}

/// Returns the part of the introduction that shows how to send commands. It has a `curl` line for
/// each command, addressed to the first server. To demonstrate an idempotent retry, one more line
/// sends the first command to the last server with the same key.
fn command_lines(first: &str, last: &str, commands: &[String]) -> Vec<String> {
    let Some((command, further)) = commands.split_first() else {
        return vec![format!(
            "\n(There is no example of a command. Post its JSON to {first}/v1/command.)"
        )];
    };
    let with_key = |server: &str, command: &str| {
        let post = curl(&format!("{server}/v1/command"), command);
        format!(r#"{post} -H "Idempotency-Key: $KEY""#)
    };
    // The `&&` skips the command if fetching the key fails. Otherwise `$KEY` would be empty, curl
    // would omit the empty header, and the command would be applied without an idempotency key.
    let with_new_key = |command: &str| {
        format!("KEY=$(curl -fsS -X POST {first}/v1/ids) && {}", with_key(first, command))
    };
    let mut lines = vec![
        "\nSend a command to any server, with a new key:\n".to_owned(),
        with_new_key(command),
        "\nRepeat it with the same key. It gets the same response, and is not applied again:\n"
            .to_owned(),
        with_key(last, command),
    ];
    if !further.is_empty() {
        lines.push("\nTry other commands:\n".to_owned());
    }
    for command in further {
        lines.push(with_new_key(command));
    }
    lines
}

fn curl(url: &str, body: &str) -> String {
    let quoted = body.replace('\'', r"'\''");
    format!(r"curl -sSw '\n' {url} -H 'Content-Type: application/json' -d '{quoted}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_keeps_its_ports_from_other_programs() {
        let directory = Path::new("/unused");
        let one = plan(1, directory).unwrap();
        let other = plan(1, directory).unwrap();
        let address = |plan: &[Settings]| plan[0].http.socket.local_addr().unwrap();
        assert_ne!(address(&one), address(&other));
    }
}
