//! The files of the servers, and the shell of their operator.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use harness::{Site, configuration, free_address};
use raft_cluster::Pid;
use serde_json::{Value, json};

use super::cluster::Transport;
use crate::support::NODE;

/// The hosts of the servers 1 to 3, which run at first, and of server 4, which may join them.
const HOSTS: [u32; 4] = [1, 2, 3, 4];

/// A directory for each host, which stands for its `/etc/orders`. Its name contains a space.
///
/// Commands run outside these directories, beside a current copy of the configuration. A command
/// that lacks `--config` therefore succeeds, but edits a file that no server reads.
pub(super) struct Hosts {
    pub(super) site: Site,
    /// The host at which the operator works.
    current: u32,
}

impl Hosts {
    pub(super) fn new(transport: Transport) -> Self {
        let mut site = Site::empty();
        site.configure(&configuration(&[1, 2, 3].map(|pid| (pid, free_address().to_string()))));
        if transport == Transport::Tls {
            site = site.with_keys();
        }
        let hosts = Self { site, current: 1 };
        for pid in HOSTS {
            fs::create_dir_all(hosts.directory(pid).join("keys")).unwrap();
            if hosts.site.key_file(pid).exists() {
                fs::rename(hosts.site.key_file(pid), hosts.key_file(pid)).unwrap();
            }
        }
        hosts.configure(&hosts.site.read("config.json"));
        hosts
    }

    pub(super) fn config_file(&self, pid: u32) -> PathBuf {
        self.directory(pid).join("config.json")
    }

    pub(super) fn key_file(&self, pid: u32) -> PathBuf {
        self.directory(pid).join(format!("keys/server-{pid}.key"))
    }

    pub(super) fn use_tls(&self) -> bool {
        self.site.config().public_key(Pid::new(1)).is_some()
    }

    pub(super) fn log_in(&mut self, pid: u32) {
        self.current = pid;
    }

    /// Returns a shell that runs this line on the operator's host.
    pub(super) fn shell(&self, line: &str) -> Command {
        let directory = raft_keygen::quote(self.directory(self.current));
        let programs = Path::new(NODE).parent().unwrap().display();
        let mut shell = self.site.command("sh");
        shell.env("PATH", format!("{programs}:{}", env::var("PATH").unwrap()));
        shell.arg("-c").arg(line.replace("/etc/orders", &directory));
        shell
    }

    /// Edits the list of servers in every configuration file, and corrects `total`.
    pub(super) fn edit_entries(&self, edit: impl FnOnce(&mut Vec<Value>)) {
        let mut config: Value = self.site.read("config.json").parse().unwrap();
        let entries = config["object"]["Servers"].as_array_mut().unwrap();
        edit(entries);
        config["object"]["total"] = json!(entries.len());
        self.configure(&config.to_string());
    }

    /// Copies the configuration from the operator's host to all others.
    pub(super) fn copy_configuration(&self) {
        self.configure(&fs::read_to_string(self.config_file(self.current)).unwrap());
    }

    /// Moves each secret key from the operator's host to that of its server.
    pub(super) fn hand_out_keys(&self) {
        for pid in [1, 2, 3] {
            let key = self.directory(self.current).join(format!("keys/server-{pid}.key"));
            fs::rename(key, self.key_file(pid)).unwrap();
        }
    }

    /// Replaces every configuration file atomically, because a server may be watching it.
    fn configure(&self, text: &str) {
        self.site.configure(text);
        for pid in HOSTS {
            let new = self.site.write("config.json.new", text);
            fs::rename(new, self.config_file(pid)).unwrap();
        }
    }

    fn directory(&self, pid: u32) -> PathBuf {
        self.site.path(&format!("host {pid}"))
    }
}
