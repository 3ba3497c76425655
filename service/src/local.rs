//! Runs a whole cluster in one process, to try a service.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::{panic, thread};

use raft_replica::{Config, Pid, ServerEntry};
use serde::Serialize;
use serde_json::json;

use crate::any_service::AnyService;
use crate::api::Access;
use crate::error::{Context, Error};
use crate::options::{HttpSettings, ReplicaSettings, Settings};
use crate::sample::samples;
use crate::server::Server;

/// Server 1 prefers the port after this one, and so on.
const BASE_PORT: u16 = 8080;

/// Runs until a signal arrives, and then deletes the data.
pub(crate) fn run<S: AnyService>(count: u16, new_state: impl Fn() -> S) -> Result<(), Error> {
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let mut servers = Vec::new();
    for settings in plan(count, directory.path())? {
        servers.push(Server::with_settings(settings, new_state())?);
    }
    for server in &servers {
        server.replica().read(|_| ()).context("the servers have not formed a cluster")?;
    }

    let urls: Vec<_> = servers.iter().map(Server::url).collect();
    let commands = to_json(samples::<S::Command>().filter(|command| S::check(command).is_ok()));
    let queries = to_json(samples::<S::Query>());
    let text = introduction(&urls, directory.path(), &commands, &queries);
    io::stdout().write_all(text.as_bytes()).context("cannot print")?;

    thread::scope(|scope| {
        let threads: Vec<_> =
            servers.into_iter().map(|server| scope.spawn(|| server.run())).collect();
        for thread in threads {
            thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))?;
        }
        Ok(())
    })
}

fn plan(count: u16, directory: &Path) -> Result<Vec<Settings>, Error> {
    let mut builder = Config::builder();
    let mut addresses = Vec::new();
    // These keep the ports until all are chosen, so that no two servers get the same one.
    let mut reservations = Vec::new();
    for number in 1..=count {
        let reservation = TcpListener::bind((Ipv4Addr::LOCALHOST, BASE_PORT + number))
            .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .context("cannot find a free port")?;
        let address = reservation.local_addr().context("cannot find a free port")?;
        let url = format!("ipc://{}/{number}.socket", directory.display());
        let info = json!({"public_url": format!("http://{address}")});
        builder = builder.entry(ServerEntry::new(Pid::new(number.into()), url).info(info));
        addresses.push(address);
        reservations.push(reservation);
    }
    let config = builder.build().context("cannot configure the servers")?;
    let servers = config.pids().iter().zip(addresses);
    Ok(servers.map(|(&pid, address)| settings(&config, pid, address, directory)).collect())
}

fn settings(config: &Config, pid: Pid, address: SocketAddr, directory: &Path) -> Settings {
    let replica = ReplicaSettings {
        config: config.clone(),
        pid,
        directory: directory.join(pid.to_string()),
        is_join_only: false,
        secret_key: None,
    };
    let access = Access::Loopback;
    let http = HttpSettings { address, monitoring_address: None, certificate: None, access };
    Settings { replica, http }
}

/// Leaves out repetitions, and values that JSON cannot express.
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

    lines.push(
        "\nSend a command to any server. With a key, it is applied at most once:\n".to_owned(),
    );
    let key = format!(r#"-H "Idempotency-Key: $(curl -sX POST {first}/v1/ids)" "#);
    lines.extend(curl_lines(&format!("{first}/v1/command"), &key, commands));
    lines.push("\nEvery server has the result:\n".to_owned());
    lines.extend(curl_lines(&format!("{last}/v1/query"), "", queries));
    lines.push(format!(
        "\nThe data is in {}. Ctrl-C stops the servers, and deletes it.\n",
        directory.display()
    ));
    lines.join("\n")
}

fn curl_lines(url: &str, options: &str, bodies: &[String]) -> Vec<String> {
    if bodies.is_empty() {
        return vec![format!("(There is no example for this type. Post its JSON to {url}.)")];
    }
    let curl = format!(r"curl -sSw '\n' {url} -H 'Content-Type: application/json' {options}");
    let quoted = bodies.iter().map(|body| body.replace('\'', r"'\''"));
    quoted.map(|body| format!("{curl}-d '{body}'")).collect()
}
