//! Four machines, and the working directory of their operator.
//!
//! Each machine is a container with systemd, and all share one network namespace. The scripts in `bin/` start a
//! container, and stand in for `ssh`, `scp` and `kubectl`.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::{fs, thread};

use lab::network::Namespace;
use lab::process::{programs, run};
use serde_json::Value;
use tempfile::TempDir;

const RUNBOOK: [&str; 9] = [
    include_str!("../../../docs/operating/functions.md"),
    include_str!("../../../docs/operating/deploying.md"),
    include_str!("../../../docs/operating/upgrading.md"),
    include_str!("../../../docs/operating/move-to-disk.md"),
    include_str!("../../../docs/operating/routine.md"),
    include_str!("../../../docs/operating/backups.md"),
    include_str!("../../../docs/operating/recovery.md"),
    include_str!("../../../docs/operating/disks.md"),
    include_str!("../../../docs/operating/conditions.md"),
];
const KUBERNETES: &str = include_str!("../../../docs/operating/kubernetes.md");
const LAB: &str = env!("CARGO_MANIFEST_DIR");
pub const PASSWORD: &str = "the-password-of-the-clients";
const SCRIPT_TIMEOUT: &str = "180s";

/// Dropping this kills all servers.
pub struct Site {
    directory: TempDir,
    machines: [Child; 4],
}

impl Site {
    /// Runs a test of raft-kv, with machines on which nothing is installed.
    pub fn with(test: impl FnOnce(&Self)) {
        let prepare = format!(
            r#""$GENERATE" raft-kv 6379 '--password-file clients/password'
            echo {PASSWORD} >clients/password"#
        );
        Self::with_program(&programs().unwrap().join("raft-kv"), &prepare, test);
    }

    /// Runs a test of any program. The script `prepare` calls `$GENERATE`, and fills the folder `clients`.
    pub fn with_program(program: &Path, prepare: &str, test: impl FnOnce(&Self)) {
        let directory = working_directory(program, prepare);
        let network = Namespace::new().unwrap();
        // On the loopback interface, this adds every address of the subnet.
        network.run("ip address add 10.0.0.254/23 dev lo").unwrap();
        let result = network.enter(|| {
            test(&Self::new(directory));
            Ok(())
        });
        result.unwrap();
    }

    fn new(directory: TempDir) -> Self {
        let machines = [1, 2, 3, 4].map(|pid| {
            let mut boot = Command::new(format!("{LAB}/tests/runbook/bin/boot"));
            boot.arg(directory.path().join(format!("server-{pid}")));
            boot.stdin(Stdio::piped()).spawn().unwrap()
        });
        let site = Self { directory, machines };
        site.run(
            "for machine in server-{1..4}; do
                until ssh $machine systemctl is-system-running --wait; do sleep 0.2; done
            done",
        );
        site
    }

    /// Kills a server, and keeps systemd from restarting it.
    pub fn crash(&self, pid: u32) {
        self.run(&format!(
            "ssh server-{pid} \"systemctl kill -s KILL $name && systemctl stop $name\""
        ));
    }

    pub fn lose_disk(&self, pid: u32) {
        self.crash(pid);
        self.run(&format!("ssh server-{pid} rm -r $data"));
    }

    /// Runs the commands below a heading of the runbook, and returns their output.
    pub fn follow(&self, heading: &str) -> String {
        self.follow_with(heading, "")
    }

    /// Works like [`follow`](Self::follow), but first runs a line that sets a variable.
    pub fn follow_with(&self, heading: &str, setting: &str) -> String {
        println!("== {heading}");
        let output = self.run(&format!("{setting}\n{}", procedure(heading)));
        print!("{output}");
        output
    }

    /// Runs the commands below a heading, which must fail. Returns their errors.
    pub fn follow_to_failure(&self, heading: &str) -> String {
        self.run_to_failure(&procedure(heading))
    }

    /// Runs a script that must fail, and returns its errors.
    pub fn run_to_failure(&self, script: &str) -> String {
        let output = self.execute(script);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs a script with the functions of the runbook, and returns its output. The script must succeed.
    pub fn run(&self, script: &str) -> String {
        let Output { status, stdout, stderr } = self.execute(script);
        let stdout = String::from_utf8(stdout).unwrap();
        let stderr = String::from_utf8(stderr).unwrap();
        assert!(status.success(), "{script}\n{status}\n{stdout}\n{stderr}");
        stdout
    }

    pub fn status(&self, pid: u32) -> Value {
        serde_json::from_str(&self.run(&format!("ctl {pid} status --json"))).unwrap()
    }

    fn execute(&self, script: &str) -> Output {
        Command::new("timeout")
            .args([SCRIPT_TIMEOUT, "bash", "-c", &(procedure("Prepare") + script)])
            .current_dir(&self.directory)
            .env("LAB", LAB)
            .env("MACHINES", self.directory.path())
            .env("PATH", format!("{LAB}/tests/runbook/bin:/usr/local/bin:/usr/sbin:/usr/bin"))
            .output()
            .unwrap()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if thread::panicking() {
            let script = "set +e; cat server-?/boot.log
                for pid in $(pids); do ssh server-$pid journalctl -n 15; ctl $pid status; done";
            println!("{}", String::from_utf8_lossy(&self.execute(script).stdout));
        }
        for machine in &mut self.machines {
            // This closes the standard input, which ends the container.
            machine.wait().unwrap();
        }
    }
}

/// Follows "The working directory" in `docs/operating/deploying.md`.
fn working_directory(program: &Path, prepare: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for program in [program, &programs().unwrap().join("raftctl")] {
        fs::copy(program, directory.path().join(program.file_name().unwrap())).unwrap();
    }
    fs::create_dir(directory.path().join("clients")).unwrap();
    let mut script = Command::new("bash");
    script.args(["-ec", prepare]).env("GENERATE", format!("{LAB}/../deploy/generate"));
    run(script.current_dir(&directory)).unwrap();
    directory
}

/// Returns each heading of the runbook that contains shell blocks, with these blocks as one script.
pub fn procedures() -> impl Iterator<Item = (&'static str, String)> {
    RUNBOOK.into_iter().flat_map(procedures_of)
}

/// Returns the commands below a heading of the runbook.
pub fn procedure(heading: &str) -> String {
    find(procedures(), heading)
}

/// Returns the commands below a heading of the page on Kubernetes.
pub fn kubernetes_procedure(heading: &str) -> String {
    find(procedures_of(KUBERNETES), heading)
}

fn procedures_of(page: &'static str) -> impl Iterator<Item = (&'static str, String)> {
    page.split("\n##").filter_map(|section| {
        let heading = section.lines().next()?.trim_start_matches(['#', ' ']);
        let blocks = section.split("```sh\n").skip(1);
        let script: String = blocks.map(|block| block.split_once("```").unwrap().0).collect();
        (!script.is_empty()).then_some((heading, script))
    })
}

fn find(mut procedures: impl Iterator<Item = (&'static str, String)>, heading: &str) -> String {
    let found = procedures.find(|(name, _)| *name == heading);
    let (_, script) =
        found.unwrap_or_else(|| panic!("the runbook has no commands for {heading:?}"));
    script
}
