//! Three servers of one of the book's programs, and the faults that a recipe must survive.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use harness::{Site, example, poll, wait_until, wrap};
use raft_replica::backup::{self, LoggedCommand, RestoreOptions};
use raft_replica::{ConditionKind, Pid, Role, Status, admin};
use serde_json::Value;
use service_harness::ServiceSite;
use service_harness::http::{Request, Response, command, post, query};

pub const WEBHOOK_SECRET: &str = "the-secret-of-the-marketplace";

/// Mounts a small disk at `$0`, copies the directory `$0.initial` to it, and runs the remaining
/// arguments.
const ON_SMALL_DISK: &str = r#"set -e
    mkdir -p "$0" "$0.initial"
    mount -t tmpfs -o size=64m tmpfs "$0"
    cp -a "$0.initial/." "$0"
    exec "$@""#;

/// A full disk keeps this much free. It is less than the reserve, which is a quarter of such a
/// small disk.
const FULL_AT_BYTES: u64 = 10 << 20;

pub struct Recipe {
    servers: service_harness::Cluster,
    /// The file to which the workers append their mails.
    inbox: &'static str,
    /// A backup from before the first command. A server may have taken a snapshot since, so a later
    /// backup contains all commands only if it continues this one.
    base: Vec<u8>,
}

#[derive(Debug, PartialEq)]
pub struct Mail {
    pub key: String,
    pub text: String,
}

impl Recipe {
    pub fn start(recipe: &'static str, inbox: &'static str) -> Self {
        let site = Site::with_clients(3);
        site.set_info("folder", |pid| format!("disk-{pid}/data").into());
        site.write("received", "");
        let servers = service_harness::Cluster::new(site, move |site, pid| {
            let mut isolated = site.command("unshare");
            isolated.args(["--map-root-user", "--mount", "sh", "-c", ON_SMALL_DISK]);
            isolated.arg(format!("disk-{pid}"));
            isolated.env("RECIPE", recipe).env("WEBHOOK_SECRET", WEBHOOK_SECRET);
            wrap(isolated, &site.server_command(example("recipes"), pid, &[]))
        });
        let mut cluster = Self { servers, inbox, base: Vec::new() };
        cluster.start_receiver();
        cluster.start_servers();
        cluster
    }

    fn start_servers(&mut self) {
        self.servers.start_all().unwrap();
        self.base.clear();
        self.admin(1).backup(&mut self.base).unwrap();
    }

    /// Returns the urls of the servers that run.
    pub fn urls(&self) -> Vec<String> {
        self.servers.running().into_iter().map(|pid| self.servers.url(pid)).collect()
    }

    pub fn send(&self, request: &Request) -> Response {
        request.send(&self.urls()[0])
    }

    /// Repeats a request while the cluster fails over, or recovers from a full disk.
    pub fn send_until_ok(&self, request: &Request) -> Response {
        let mut response = self.send(request);
        wait_until(|| {
            let is_final = ![503, 507].contains(&response.status);
            if !is_final {
                response = self.send(request);
            }
            is_final
        });
        assert_eq!(response.status, 200, "{}", String::from_utf8_lossy(&response.body));
        response
    }

    pub fn propose(&self, body: &Value) -> Value {
        let key = self.send_until_ok(&post("/v1/ids", "")).json();
        let request = command(body).header("idempotency-key", key.as_str().unwrap());
        self.send_until_ok(&request).json()
    }

    pub fn query(&self, body: &Value) -> Value {
        self.send_until_ok(&query(body)).json()
    }

    /// Makes each delivery fail, because the inbox is a directory.
    pub fn stop_receiver(&self) {
        self.link_inbox_to(".");
    }

    pub fn start_receiver(&self) {
        self.link_inbox_to("received");
    }

    /// Waits until the receiver holds this many mails, not counting the duplicates that it drops by
    /// their keys.
    pub fn await_mails(&self, count: usize) -> Vec<Mail> {
        let mails = poll("the mails", || self.mails(), |mails| mails.len() >= count);
        assert_eq!(mails.len(), count, "{mails:#?}");
        mails
    }

    /// Fills the disks, and waits until each server refuses ordinary commands.
    pub fn fill_disks(&self) {
        for pid in self.servers.running() {
            let free_bytes = poll("a measurement", || self.status(pid).free_bytes, Option::is_some);
            let filler = vec![1; (free_bytes.unwrap() - FULL_AT_BYTES) as usize];
            fs::write(self.disk(pid).join("filler"), filler).unwrap();
        }
        for pid in self.servers.running() {
            poll("a full disk", || self.status(pid), |status| status.has(ConditionKind::NoSpace));
        }
    }

    pub fn free_disks(&self) {
        for pid in self.servers.running() {
            fs::remove_file(self.disk(pid).join("filler")).unwrap();
        }
    }

    pub fn kill_leader(&mut self) {
        let is_leader = |pid: &u32| self.status(*pid).role == Role::Leader;
        let find_leader = || self.servers.running().into_iter().find(is_leader);
        let leader = poll("a leader", find_leader, Option::is_some).unwrap();
        self.servers.kill(leader).unwrap();
    }

    pub fn kill_majority(&mut self) {
        for pid in self.servers.running() {
            if pid != 1 {
                self.servers.kill(pid).unwrap();
            }
        }
    }

    /// Restores the state just after the first command that contains this text. The receiver
    /// forgets its mails.
    ///
    /// Call this before you fill the disks, since the servers then delete the history of their
    /// logs.
    pub fn rewind_to(&mut self, text: &str) {
        let mut file = Vec::new();
        let survivor = self.servers.running()[0];
        self.admin(survivor).backup_with_base(&self.base[..], &mut file).unwrap();
        self.servers.kill_all().unwrap();
        self.servers.site().write("received", "");

        let contains_text =
            |logged: &LoggedCommand| String::from_utf8_lossy(&logged.command).contains(text);
        let mut commands = backup::commands(&file[..]).unwrap().map(Result::unwrap);
        let last_kept = commands.find(contains_text).unwrap();
        let directory = self.servers.site().path("disk-1.initial/data");
        let options = RestoreOptions::new().before(last_kept.index + 1);
        let restore =
            options.prepare(&file[..], &directory, &self.servers.site().config(), Pid::new(1));
        restore.unwrap().commit().unwrap();
        self.start_servers();
    }

    fn link_inbox_to(&self, target: &str) {
        symlink(target, self.servers.site().path("link")).unwrap();
        fs::rename(self.servers.site().path("link"), self.servers.site().path(self.inbox)).unwrap();
    }

    fn mails(&self) -> Vec<Mail> {
        let mut mails = Vec::<Mail>::new();
        let received = self.servers.site().read("received");
        for line in received.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let (key, text) = line.split_once(' ').unwrap();
            match mails.iter().find(|mail| mail.key == key) {
                Some(earlier) => assert_eq!(earlier.text, text, "two mails share the key {key}"),
                None => mails.push(Mail { key: key.to_owned(), text: text.to_owned() }),
            }
        }
        mails
    }

    /// Returns a path to the disk of a server, which is mounted only in that server's namespace.
    fn disk(&self, pid: u32) -> PathBuf {
        format!("/proc/{}/cwd/disk-{pid}", self.servers.process(pid).unwrap().id()).into()
    }

    fn admin(&self, pid: u32) -> admin::Client {
        admin::Client::new(self.disk(pid).join("data"))
    }

    fn status(&self, pid: u32) -> Status {
        self.admin(pid).status().unwrap()
    }
}
