//! Four machines, and the working directory of their operator.
//!
//! Each machine is a container with systemd and sshd, and all share one network namespace. The
//! playbooks reach them through ssh and sudo, as in production.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;
use std::{env, thread};

use lab::network::Namespace;
use lab::process::run;
use replication_lab::programs::programs;
use serde_json::Value;
use tempfile::TempDir;

const RUNBOOK: &[&str] = &[
    include_str!("../../../docs/operating/deploying.md"),
    include_str!("../../../docs/operating/upgrading.md"),
    include_str!("../../../docs/operating/migrating.md"),
    include_str!("../../../docs/operating/routine.md"),
    include_str!("../../../docs/operating/backups.md"),
    include_str!("../../../docs/operating/recovery.md"),
    include_str!("../../../docs/operating/disks.md"),
    include_str!("../../../docs/operating/conditions.md"),
];
const KUBERNETES: &str = include_str!("../../../docs/operating/kubernetes.md");
const LAB: &str = env!("CARGO_MANIFEST_DIR");
pub const PASSWORD: &str = "the-password-of-the-clients";
const SCRIPT_TIMEOUT: &str = "30m";

/// Begins the script of each test. These functions take the number of a machine, and bypass
/// Ansible.
const PRELUDE: &str = r#"set -euo pipefail
    name=$(sed -n 's/^service: //p' group_vars/all.yml)
    data=/var/lib/$name/data
    config=/etc/$name/config.json
    ctl() { on "$1" raftctl -d $data "$(printf '%q ' "${@:2}")"; }
    await() { until ctl "$@"; do sleep 1; done; }
    set_variable() { sed -i "s|^$1:.*|$1: $2|" group_vars/all.yml; }
"#;

/// Lets `ssh` log in to the machines.
const ACCESS: &str = r#"
    ssh-keygen -q -t ed25519 -N '' -f key
    printf '%s\n' 'User admin' "IdentityFile $PWD/key" 'UserKnownHostsFile /dev/null' 'StrictHostKeyChecking no' \
        'KexAlgorithms curve25519-sha256' 'BatchMode yes' 'LogLevel ERROR' >ssh_config
    mkdir tools temporary
    for tool in ssh sftp; do
        printf '#!/bin/sh\nexec /usr/bin/%s -F %s "$@"\n' $tool $PWD/ssh_config | install /dev/stdin tools/$tool
    done
    sed -i 's/^patience:.*/patience: 180/' group_vars/all.yml"#;

/// Dropping this kills all servers.
pub struct Site {
    directory: TempDir,
    machines: [Child; 4],
    /// The name of the program.
    name: String,
    port: &'static str,
}

impl Site {
    /// Runs a test of raft-kv, with machines on which nothing is installed.
    pub fn with(test: impl FnOnce(&Self)) {
        let prepare = format!(
            r#"./raftctl init raft-kv --port 6379 --options '--password-file clients/password'
            sed -i 's/^raft_service:.*/raft_service: false/' group_vars/all.yml
            echo {PASSWORD} >clients/password"#
        );
        Self::with_program(&programs().unwrap().join("raft-kv"), &prepare, test);
    }

    /// Runs a test of any program. The script `prepare` calls `raftctl init`, and fills the folder
    /// `clients`.
    pub fn with_program(program: &Path, prepare: &str, test: impl FnOnce(&Self)) {
        let directory = working_directory(program, prepare);
        let network = Namespace::new().unwrap();
        // On the loopback interface, this adds every address of the subnet.
        network.run("ip address add 10.0.0.254/23 dev lo").unwrap();
        let result = network.enter(|| {
            test(&Self::new(directory, program.file_name().unwrap().to_str().unwrap()));
            Ok(())
        });
        result.unwrap();
    }

    fn new(directory: TempDir, name: &str) -> Self {
        let machines = [1, 2, 3, 4].map(|number| {
            let mut boot = Command::new(format!("{LAB}/tests/runbook/bin/boot"));
            boot.arg(directory.path().join(format!("machine-{number}")));
            boot.arg(number.to_string()).arg(directory.path().join("key.pub"));
            boot.stdin(Stdio::piped()).spawn().unwrap()
        });
        let port = if name == "raft-kv" { "6379" } else { "8080" };
        let site = Self { directory, machines, name: name.to_owned(), port };
        site.run(
            "for machine in 1 2 3 4; do
                until on $machine systemctl is-active sshd; do sleep 0.2; done
            done",
        );
        site
    }

    /// Kills the server on a machine, and keeps systemd from restarting it.
    pub fn crash(&self, machine: u32) {
        self.run(&format!("on {machine} \"systemctl kill -s KILL $name && systemctl stop $name\""));
    }

    pub fn lose_disk(&self, machine: u32) {
        self.crash(machine);
        self.run(&format!("on {machine} rm -r $data"));
    }

    /// Makes a machine unreachable for clients, servers and ssh.
    pub fn lose_machine(&self, machine: u32) {
        self.crash(machine);
        self.run(&format!("on {machine} systemctl stop sshd"));
    }

    /// Leaves a machine as if its operating system had been installed again.
    pub fn reinstall(&self, machine: u32) {
        self.crash(machine);
        self.run(&format!(
            "on {machine} systemctl disable --now $name $name-backup.timer
            on {machine} \"rm -r /{{etc,opt,var/lib}}/$name /etc/systemd/system/$name* /usr/local/bin/*\"
            on {machine} systemctl daemon-reload"
        ));
    }

    /// Writes the inventory. Each server has the number of its machine as its pid.
    pub fn list(&self, servers: &[u32], retired: &[u32]) {
        let hosts = |machines: &[u32]| -> String {
            machines
                .iter()
                .map(|number| format!("    10.0.0.{number}: {{pid: {number}}}\n"))
                .collect()
        };
        let inventory =
            format!("servers:\n  hosts:\n{}retired:\n  hosts:\n{}", hosts(servers), hosts(retired));
        self.run(&format!("printf '{inventory}' >inventory.yml"));
    }

    /// Selects the file `releases/NAME-NUMBER` as the release.
    pub fn select_release(&self, number: u32) {
        self.run(&format!("set_variable release releases/$name-{number}"));
    }

    /// Runs a playbook, which must succeed, and returns its output.
    pub fn play(&self, arguments: &str) -> String {
        self.run(&self.adapt(&format!("ansible-playbook {arguments}")))
    }

    /// Runs a playbook that must fail with this text in its output, and returns the output.
    #[track_caller]
    pub fn assert_refused(&self, arguments: &str, error: &str) -> String {
        let output = self.run_to_failure(&self.adapt(&format!("ansible-playbook {arguments}")));
        assert!(output.contains(error), "{output}");
        output
    }

    /// Works like [`assert_refused`](Self::assert_refused), and checks that the run has changed
    /// nothing.
    #[track_caller]
    pub fn assert_harmless(&self, arguments: &str, error: &str) -> String {
        self.assert_harmless_script(&self.adapt(&format!("ansible-playbook {arguments}")), error)
    }

    /// Works like [`assert_harmless`](Self::assert_harmless), but for any script.
    #[track_caller]
    pub fn assert_harmless_script(&self, script: &str, error: &str) -> String {
        let before = self.fingerprint();
        let output = self.run_to_failure(script);
        assert_eq!(self.fingerprint(), before, "{output}");
        assert!(output.contains(error), "{output}");
        output
    }

    /// Describes the processes of the servers, the files that they read, and the members.
    pub fn fingerprint(&self) -> String {
        self.run(
            "shopt -s nullglob
            cksum machine-[123]/etc/$name/{clients/*,config.json,*.key} machine-?/etc/systemd/system/$name*.*
            readlink machine-[123]/programs/$name
            echo machine-?$data*
            ctl 1 config",
        ) + &self.processes()
    }

    /// Runs a playbook, and kills it when one machine has completed the task with this name.
    pub fn interrupt(&self, arguments: &str, task: &str) {
        let command = self.adapt(&format!("ansible-playbook {arguments}"));
        self.run(&format!(
            "status=0
            INTERRUPT_AFTER='{task}' {command} || status=$?
            test $status = 137"
        ));
    }

    /// Returns the process id of each server, which shows whether any has restarted.
    pub fn processes(&self) -> String {
        self.run("for machine in 1 2 3; do on $machine systemctl show -P MainPID $name; done")
    }

    /// Adapts commands of the book to this site's program, and answers the question of a restore in
    /// advance.
    pub fn adapt(&self, commands: &str) -> String {
        let commands = commands.replace("board", &self.name).replace("8080", self.port);
        commands.replace("restore.yml", "restore.yml -e confirmed=true")
    }

    /// Runs the commands below a heading of the runbook, and returns their output.
    pub fn follow(&self, heading: &str) -> String {
        self.follow_with(heading, "")
    }

    /// Works like [`follow`](Self::follow), but first runs a line that sets a variable.
    pub fn follow_with(&self, heading: &str, setting: &str) -> String {
        let started = Instant::now();
        let output = self.run(&format!("{setting}\n{}", self.adapt(&procedure(heading))));
        println!("== {heading}: {:.0?}", started.elapsed());
        output
    }

    /// Runs the commands below a heading, which must fail with this text in their output.
    #[track_caller]
    pub fn follow_to_failure(&self, heading: &str, error: &str) {
        let output = self.run_to_failure(&self.adapt(&procedure(heading)));
        assert!(output.contains(error), "{output}");
    }

    /// Runs a script that must fail, and returns its output and its errors.
    pub fn run_to_failure(&self, script: &str) -> String {
        let output = self.execute(script);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        // Ansible exits with 2 if a task has failed, and with 4 if a machine was unreachable.
        assert!(
            matches!(output.status.code(), Some(1 | 2 | 4)),
            "{script}\n{}\n{text}",
            output.status
        );
        assert!(!text.contains("Unknown error"), "{text}");
        text
    }

    /// Runs a script in the working directory, and returns its output. The script must succeed.
    pub fn run(&self, script: &str) -> String {
        let Output { status, stdout, stderr } = self.execute(script);
        let stdout = String::from_utf8(stdout).unwrap();
        let stderr = String::from_utf8(stderr).unwrap();
        assert!(status.success(), "{script}\n{status}\n{stdout}\n{stderr}");
        stdout
    }

    pub fn status(&self, machine: u32) -> Value {
        serde_json::from_str(&self.run(&format!("ctl {machine} status --json"))).unwrap()
    }

    fn execute(&self, script: &str) -> Output {
        let directory = self.directory.path().display();
        let inherited = env::var("PATH").unwrap();
        Command::new("timeout")
            .args([SCRIPT_TIMEOUT, "bash", "-c", &format!("{PRELUDE}{script}")])
            .current_dir(&self.directory)
            .env("LAB", LAB)
            .env("MACHINES", self.directory.path())
            .env(
                "PATH",
                format!(
                    "{LAB}/tests/runbook/bin:{directory}/tools:{directory}:{inherited}:/usr/sbin"
                ),
            )
            .env("ANSIBLE_HOME", format!("{directory}/ansible"))
            // All sites have the same addresses, so they must not share their ssh connections.
            .env("ANSIBLE_SSH_CONTROL_PATH_DIR", format!("{directory}/ansible/connections"))
            // These are the defaults without `-C`. Compressing the programs would only cost CPU time.
            .env("ANSIBLE_SSH_ARGS", "-o ControlMaster=auto -o ControlPersist=60s")
            .env("ANSIBLE_CALLBACK_PLUGINS", format!("{LAB}/tests/runbook/callbacks"))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("LC_ALL", "C.UTF-8")
            .env("TMPDIR", format!("{directory}/temporary"))
            .env("no_proxy", "*")
            .output()
            .unwrap()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if thread::panicking() {
            let script = "set +e; cat machine-?/boot.log
                for machine in 1 2 3 4; do on $machine journalctl -n 15; ctl $machine status; done";
            println!("{}", String::from_utf8_lossy(&self.execute(script).stdout));
        }
        for machine in &mut self.machines {
            // This closes the standard input, which ends the container.
            machine.wait().unwrap();
        }
    }
}

/// Creates a working directory with the program as its first release.
fn working_directory(program: &Path, prepare: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let raftctl = programs().unwrap().join("raftctl");
    // Another process must write the programs. If this one did, a child that another test forks
    // meanwhile would inherit the open file, and running it would fail with "Text file busy".
    let copy = r#"cp "$1" .; install -D "$0" "releases/${0##*/}-1""#;
    let mut script = Command::new("bash");
    script.args(["-ec", &format!("{copy}\n{prepare}{ACCESS}")]).arg(program).arg(raftctl);
    run(script.current_dir(&directory)).unwrap();
    directory
}

/// Counts the machines that have a figure, such as `failed=0`, in the summary of a playbook.
pub fn machines_with(figure: &str, output: &str) -> usize {
    output.lines().filter(|line| line.starts_with("10.0.") && line.contains(figure)).count()
}

/// Returns each heading of the runbook that contains shell blocks, with these blocks as one script.
pub fn procedures() -> impl Iterator<Item = (&'static str, String)> {
    RUNBOOK.iter().copied().flat_map(procedures_of)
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
