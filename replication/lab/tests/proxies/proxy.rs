//! nginx and haproxy, configured as `replication/docs/operating/proxies.md` says.

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use harness::{Process, Site, command, poll, wait_until};
use lab::process::{run, shell};

use crate::deployment::Deployment;

/// Where clients reach either proxy.
pub const PROXY: &str = "https://10.0.0.4:443";

const ADMIN_SOCKET: &str = "/run/haproxy/admin.sock";

const PAGE: &str = include_str!("../../../docs/operating/proxies.md");

/// Hides the directories that the proxies change, and installs the certificate.
const INSTALL: &str = "
    for directory in /run /var/lib/nginx /var/log/nginx /etc/nginx/conf.d /etc/ssl/certs /etc/ssl/private; do
        mount -t tmpfs tmpfs $directory
    done
    mkdir /run/haproxy
    cat chain.pem key.pem >/etc/ssl/private/bookings.pem
    cp chain.pem /etc/ssl/certs/bookings-ca.pem";

/// Runs a test behind nginx, and then with new servers behind haproxy.
pub fn behind_each_proxy(test: fn(&mut Deployment)) {
    Deployment::run(|deployment| {
        println!("behind nginx");
        let _nginx = start_nginx(deployment.servers.site());
        test(deployment);
    });
    Deployment::run(|deployment| {
        println!("behind haproxy");
        let _haproxy = start_haproxy(deployment.servers.site(), "");
        test(deployment);
    });
}

pub fn start_nginx(site: &Site) -> Process {
    install(site);
    fs::write("/etc/nginx/conf.d/bookings.conf", code_block("nginx")).unwrap();
    // The workers end with their namespace. Otherwise they would survive a killed master.
    let mut nginx = command("unshare");
    nginx.args(["--pid", "--kill-child", "nginx", "-g", "daemon off; error_log stderr warn;"]);
    await_listening(Process::spawn(&mut nginx))
}

/// Starts haproxy with further sections, and waits until all three servers pass a check.
pub fn start_haproxy(site: &Site, sections: &str) -> Process {
    install(site);
    let defaults = fs::read_to_string("/etc/haproxy/haproxy.cfg").unwrap();
    let file = site.write("haproxy.cfg", [&defaults, code_block("haproxy"), sections].join("\n"));
    let haproxy = await_listening(Process::spawn(command("haproxy").args(["-db", "-f"]).arg(file)));
    wait_until(|| UnixStream::connect(ADMIN_SOCKET).is_ok());
    await_checks("bookings", ["UP L7OK"; 3]);
    haproxy
}

/// Waits until the servers of a backend of haproxy show these states and results of their latest
/// check.
#[track_caller]
pub fn await_checks(backend: &str, wanted: [&str; 3]) {
    poll(&format!("the checks of {backend}"), || checks(backend), |checks| *checks == wanted);
}

fn checks(backend: &str) -> Vec<String> {
    /// Selects the rows of servers in `show stat`.
    const SERVERS: u8 = 4;
    let mut socket = UnixStream::connect(ADMIN_SOCKET).unwrap();
    socket.write_all(format!("show stat {backend} {SERVERS} -1\n").as_bytes()).unwrap();
    let table = io::read_to_string(socket).unwrap();
    let rows: Vec<Vec<_>> = table.trim().lines().map(|row| row.split(',').collect()).collect();
    let column = |name| rows[0].iter().position(|heading| *heading == name).unwrap();
    let state = column("status");
    let result = column("check_status");
    rows[1..].iter().map(|row| format!("{} {}", row[state], row[result])).collect()
}

fn install(site: &Site) {
    run(shell(INSTALL).current_dir(site.directory())).unwrap();
}

fn await_listening(mut proxy: Process) -> Process {
    let address = PROXY.strip_prefix("https://").unwrap();
    wait_until(|| {
        assert_eq!(proxy.exit_status(), None, "the proxy has ended");
        TcpStream::connect(address).is_ok()
    });
    proxy
}

/// Returns the first block of the page in this language.
fn code_block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    let (code, _) = rest.split_once("```").unwrap();
    code
}
