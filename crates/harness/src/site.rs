//! The files of one cluster.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_cluster::{Config, SecretKey};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::programs::command;

const CONFIG: &str = "config.json";

/// A temporary directory with the files of a cluster. Create it before its servers, so that it is
/// dropped after them.
///
/// | name | content |
/// |---|---|
/// | `config.json` | the configuration |
/// | `1` | the data directory of server 1 |
/// | `1.socket` | the socket at which server 1 listens for its peers |
/// | `server-1.key` | the secret key of server 1, if the cluster has keys |
pub struct Site(TempDir);

impl Site {
    /// Creates a directory without a configuration.
    pub fn empty() -> Self {
        crate::raise_open_file_limit();
        Self(tempfile::tempdir().unwrap())
    }

    /// Configures these servers, without an `info`.
    pub fn of(pids: &[u32]) -> Self {
        let site = Self::empty();
        site.list(pids);
        site
    }

    /// Gives each server a key.
    pub fn with_keys(self) -> Self {
        self.edit_entries(|pid, entry| {
            let key = SecretKey::generate().unwrap();
            key.save(self.key_file(pid)).unwrap();
            entry["public_key"] = json!(key.public_key().to_string());
        });
        self
    }

    /// Replaces the configuration with one that lists these servers, without an `info`.
    pub fn list(&self, pids: &[u32]) {
        let urls: Vec<_> = pids.iter().map(|&pid| (pid, self.url(pid))).collect();
        self.configure(&configuration(&urls));
    }

    /// Sets a field in the `info` of each server. `value` receives the pid.
    pub fn set_info(&self, field: &str, value: impl Fn(u32) -> Value) {
        self.edit_entries(|pid, entry| entry["info"][field] = value(pid));
    }

    /// Returns a text in the `info` of a server.
    pub fn info(&self, pid: u32, field: &str) -> Option<String> {
        let config: Value = self.read(CONFIG).parse().unwrap();
        let entry = config["object"]["Servers"].as_array()?.iter().find(|it| it["mypid"] == pid)?;
        entry["info"][field].as_str().map(str::to_owned)
    }

    /// Calls `edit` with the pid and the entry of each server, and saves the configuration.
    pub fn edit_entries(&self, edit: impl Fn(u32, &mut Value)) {
        let mut config: Value = self.read(CONFIG).parse().unwrap();
        for entry in config["object"]["Servers"].as_array_mut().unwrap() {
            let pid = serde_json::from_value(entry["mypid"].clone()).unwrap();
            edit(pid, entry);
        }
        self.configure(&config.to_string());
    }

    /// Replaces the configuration atomically, because a server may be watching it.
    pub fn configure(&self, text: &str) {
        let new = self.write("config.json.new", text);
        fs::rename(new, self.config_file()).unwrap();
    }

    /// Loads the current configuration.
    pub fn config(&self) -> Config {
        Config::load(self.config_file()).unwrap()
    }

    /// Returns the directory itself.
    pub fn directory(&self) -> &Path {
        self.0.path()
    }

    /// Returns the path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    /// Returns the path of the configuration.
    pub fn config_file(&self) -> PathBuf {
        self.path(CONFIG)
    }

    /// Returns the path of a server's secret key.
    pub fn key_file(&self, pid: u32) -> PathBuf {
        self.path(&format!("server-{pid}.key"))
    }

    /// Returns the data directory of a server.
    pub fn data(&self, pid: u32) -> PathBuf {
        self.path(&pid.to_string())
    }

    /// Returns the socket at which a server listens for its peers.
    pub fn socket(&self, pid: u32) -> PathBuf {
        self.path(&format!("{pid}.socket"))
    }

    /// Returns the url of a server's [socket](Self::socket).
    pub fn url(&self, pid: u32) -> String {
        format!("ipc://{}", self.socket(pid).display())
    }

    /// Reads a file in the directory.
    #[track_caller]
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Writes a file in the directory, and returns its path.
    #[track_caller]
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, content).unwrap();
        path
    }

    /// Returns a [`command`] that runs in the directory, so that its arguments can be plain file
    /// names.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = command(program);
        command.current_dir(self.directory());
        command
    }
}

/// Uses an existing directory, for example one on a real disk.
impl From<TempDir> for Site {
    fn from(directory: TempDir) -> Self {
        Self(directory)
    }
}

/// Returns the text of a configuration with these pids and urls.
pub fn configuration(urls: &[(u32, String)]) -> String {
    let servers: Vec<_> = urls.iter().map(|(pid, url)| json!({"mypid": pid, "url": url})).collect();
    json!({"object": {"total": servers.len(), "Servers": servers}}).to_string()
}
