//! Four machines, and the working directory of their operator.
//!
//! Each machine is a container with systemd and sshd, and all share one network namespace. The
//! operator's commands reach them through ssh and sudo, as in production.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::{fs, thread};

use lab::network::Namespace;
use lab::process::run;
use replication_lab::programs::programs;
use serde_json::Value;
use tempfile::TempDir;

const RUNBOOK: &[&str] = &[
    include_str!("../../../docs/operating/script.md"),
    include_str!("../../../docs/operating/team.md"),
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
/// `./cluster`.
const PRELUDE: &str = r#"set -euo pipefail
    name=$(sed -n 's/^name=//p' settings)
    data=/var/lib/$name/data
    config=/etc/$name/config.json
    ctl() { on "$1" raftctl -d $data "$(printf '%q ' "${@:2}")"; }
    await() { until ctl "$@"; do sleep 1; done; }
"#;

/// Lets `./cluster` log in, and limits it to tools that a Mac has too, apart from jq.
const ACCESS: &str = r#"
    ssh-keygen -q -t ed25519 -N '' -f key
    printf 'Host machine-%s\n HostName 10.0.0.%s\n' 1 1 2 2 3 3 4 4 >ssh_config
    printf '%s\n' 'Host *' 'User admin' "IdentityFile $PWD/key" 'UserKnownHostsFile /dev/null' 'StrictHostKeyChecking no' \
        'KexAlgorithms curve25519-sha256' 'BatchMode yes' 'LogLevel ERROR' \
        'ControlMaster auto' "ControlPath $PWD/ssh-%h" 'ControlPersist 60' >>ssh_config
    mkdir tools next temporary
    for tool in cat chmod cksum cmp cp date grep head id jq ln mkdir mktemp mv od openssl rm sed sh sleep ssh tar tr uname wc; do
        ln -s "$(command -v $tool)" tools
    done
    printf '%s\n' "ssh='ssh -F $PWD/ssh_config'" "PATH=$PWD/tools" patience=120 | tee access >>settings"#;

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

    /// Makes a machine's root disk read-only, but leaves the disk of its data alone.
    pub fn make_read_only(&self, machine: u32) {
        self.run(&format!(
            r#"for folder in /etc /var/lib/$name.cluster; do on {machine} mount --bind -o ro $folder $folder; done"#
        ));
    }

    /// Leaves a machine as if its operating system had been installed again.
    pub fn reinstall(&self, machine: u32) {
        self.crash(machine);
        self.run(&format!(
            "on {machine} systemctl disable --now $name $name-backup.timer
            on {machine} \"rm -r /var/lib/$name{{,.cluster}} /etc/$name /etc/systemd/system/$name* /usr/local/bin/{{$name,raftctl}}\"
            on {machine} systemctl daemon-reload"
        ));
    }

    /// Runs a script whenever `./cluster` is about to run ssh with matching arguments, until
    /// `ssh-hook` is deleted. A `*` in the pattern stands for any text.
    pub fn before_remote_command(&self, pattern: &str, script: &str) {
        let pattern = pattern.replace('*', "'*'");
        let hook = format!("if [[ $* == *'{pattern}'* ]]; then {script}; fi");
        fs::write(self.directory.path().join("ssh-hook"), hook).unwrap();
        self.run(r#"echo "ssh='$LAB/tests/runbook/bin/hooked-ssh -F ssh_config'" >>settings"#);
    }

    /// Runs `./cluster` until it is about to run ssh with matching arguments, and kills it there.
    pub fn interrupt(&self, command: &str, pattern: &str) {
        self.before_remote_command(pattern, "kill -KILL 0");
        self.run(&format!(
            "status=0
            setsid ./cluster --yes {command} || status=$?
            rm ssh-hook
            test $status = 137"
        ));
    }

    /// Gives a second operator the folder `colleague`, with nothing but the generated files and a
    /// way to log in.
    pub fn create_colleague(&self) {
        self.run(
            "rm -rf colleague; mkdir colleague; cd colleague
            raftctl init $name
            cat ../access >>settings
            ln -sf ../raftctl ../tools",
        );
    }

    /// Lets that operator rebuild the folder from the machines.
    pub fn colleague_joins(&self) {
        self.create_colleague();
        self.run("cd colleague; ./cluster pull 10.0.0.2");
    }

    /// Returns the process id of each server, which shows whether any has restarted.
    pub fn processes(&self) -> String {
        self.run("for machine in 1 2 3; do on $machine systemctl show -P MainPID $name; done")
    }

    /// Adapts commands of the book to this site's program, and answers the questions of `./cluster`
    /// in advance.
    pub fn adapt(&self, commands: &str) -> String {
        let commands = commands.replace("board", &self.name).replace("8080", self.port);
        commands.replace("./cluster ", "./cluster --yes ")
    }

    /// Runs the commands below a heading of the runbook, and returns their output.
    pub fn follow(&self, heading: &str) -> String {
        self.follow_with(heading, "")
    }

    /// Works like [`follow`](Self::follow), but first runs a line that sets a variable.
    pub fn follow_with(&self, heading: &str, setting: &str) -> String {
        println!("== {heading}");
        let output = self.run(&format!("{setting}\n{}", self.adapt(&procedure(heading))));
        print!("{output}");
        output
    }

    /// Runs the commands below a heading, which must fail. Returns their errors.
    pub fn follow_to_failure(&self, heading: &str) -> String {
        self.run_to_failure(&self.adapt(&procedure(heading)))
    }

    /// Runs a script that must fail, and returns its output and its errors.
    pub fn run_to_failure(&self, script: &str) -> String {
        let output = self.execute(script);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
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
        Command::new("timeout")
            .args([SCRIPT_TIMEOUT, "bash", "-c", &format!("{PRELUDE}{script}")])
            .current_dir(&self.directory)
            .env("LAB", LAB)
            .env("MACHINES", self.directory.path())
            .env("PATH", format!("{LAB}/tests/runbook/bin:{directory}:/usr/sbin:/usr/bin"))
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

/// Follows "The working directory" in `replication/docs/operating/deploying.md`.
fn working_directory(program: &Path, prepare: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let raftctl = programs().unwrap().join("raftctl");
    // Another process must write the programs. If this one did, a child that another test forks
    // meanwhile would inherit the open file, and running it would fail with "Text file busy".
    run(Command::new("cp").arg(program).arg(raftctl).arg(directory.path())).unwrap();
    let mut script = Command::new("bash");
    script.args(["-ec", &format!("{prepare}{ACCESS}")]);
    run(script.current_dir(&directory)).unwrap();
    directory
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
