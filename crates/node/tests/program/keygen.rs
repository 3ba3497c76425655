//! `node keygen`.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, symlink};

use harness::{Finished, Process, Site, in_shell};
use raft_cluster::{Config, Pid, PublicKey, SecretKey};

use crate::support::RunNode;

#[test]
fn keygen_writes_a_secret_key_and_prints_the_public_one() {
    let site = Site::empty();
    let keygen = "keygen --out server.key";
    let stdout = site.succeeds(keygen);
    let path = site.path("server.key");
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    let key = SecretKey::load(&path).unwrap().public_key();
    assert_eq!(stdout, [key.to_string()]);

    let secret = fs::read_to_string(&path).unwrap();
    site.refuses(keygen, "server.key already exists");
    assert_eq!(fs::read_to_string(&path).unwrap(), secret);
}

#[test]
fn keygen_all_adds_public_keys_and_changes_nothing_else() {
    let site = Site::of(&[1, 20]);
    let before = site.read("config.json");
    let keygen = "keygen --all --out-dir keys";
    let stdout = site.succeeds(keygen);
    assert_eq!(stdout, ["keys/server-1.key", "keys/server-20.key", "./config.json"]);

    let after = site.read("config.json");
    let config: Config = after.parse().unwrap();
    let mut stripped = after.clone();
    for pid in [1, 20] {
        let path = site.path(&format!("keys/server-{pid}.key"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let key = SecretKey::load(&path).unwrap().public_key();
        assert_eq!(config.public_key(Pid::new(pid)), Some(key));
        stripped = stripped.replace(&format!(", \"public_key\": \"{key}\""), "");
    }
    assert_eq!(stripped, before);

    site.refuses(keygen, "config.json has keys already");
    assert_eq!(site.read("config.json"), after);
}

#[test]
fn a_link_to_the_configuration_stays_a_link() {
    let site = Site::of(&[1]);
    fs::rename(site.config_file(), site.path("real.json")).unwrap();
    symlink("real.json", site.config_file()).unwrap();
    site.succeeds("keygen --all");
    assert!(fs::symlink_metadata(site.config_file()).unwrap().is_symlink());
    let config = Config::load(site.path("real.json")).unwrap();
    assert!(config.public_key(Pid::new(1)).is_some());
}

/// Keeps a program from writing to any file, as if the disk were full.
const FULL_DISK: &str = "trap '' XFSZ; ulimit -f 0";

#[test]
fn a_full_disk_leaves_no_incomplete_key() {
    let site = Site::of(&[1, 2]);
    let mut keygen = in_shell(FULL_DISK, &site.node_command(&["keygen", "--all"]));
    let Finished { code, stdout, stderr } = Process::spawn(&mut keygen).finish();
    assert_eq!(code, Some(2));
    assert!(stdout.is_empty(), "{stdout:#?}");
    assert!(stderr[0].contains("cannot write the secret key to ./server-1.key"), "{stderr:?}");
    // Once there is space again, nothing is in the way.
    site.succeeds("keygen --all");
}

#[test]
fn an_existing_key_is_kept_and_nothing_else_is_written() {
    let site = Site::of(&[1, 2]);
    let before = site.read("config.json");
    fs::write(site.path("server-2.key"), "precious").unwrap();
    site.refuses("keygen --all", "server-2.key already exists");
    assert_eq!(fs::read_to_string(site.path("server-2.key")).unwrap(), "precious");
    assert_eq!(site.read("config.json"), before);
    let names = fs::read_dir(site.path(".")).unwrap();
    assert_eq!(names.count(), 2);
}

/// A cluster of two servers with keys, all its files in one directory.
fn with_keys() -> Site {
    let site = Site::of(&[1, 2]);
    site.succeeds("keygen --all");
    site
}

#[test]
fn a_key_is_replaced_in_two_steps() {
    let site = with_keys();
    let read = || site.read("config.json");
    let before = read();
    let two = Pid::new(2);
    let stdout = site.succeeds("keygen --pid 2 --replace");
    assert_eq!(stdout[..3], ["./server-2.new.key", "./config.json", "next:"]);

    let path = site.path("server-2.new.key");
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    let new = SecretKey::load(&path).unwrap().public_key();
    let old = SecretKey::load(site.path("server-2.key")).unwrap().public_key();
    assert_eq!(Config::load(site.config_file()).unwrap().public_keys(two), [old, new]);
    let one = format!("\"{old}\"");
    let both = format!("[\"{old}\", \"{new}\"]");
    assert_eq!(read(), before.replace(&one, &both));

    let stdout = site.succeeds("keygen --pid 2 --retire");
    assert_eq!(stdout[..2], ["./config.json", "next:"]);
    assert_eq!(read(), before.replace(&one, &format!("\"{new}\"")));
}

/// Runs `keygen` with this task for each of the servers at once, as a script or Ansible does.
#[track_caller]
fn run_in_parallel(site: &Site, pids: &[u32], task: &str) {
    let start = |pid: &u32| site.node(&["keygen", "--pid", &pid.to_string(), task]);
    for mut command in Vec::from_iter(pids.iter().map(start)) {
        let finished = command.finish();
        assert_eq!(finished.code, Some(0), "{}", finished.text());
    }
}

#[test]
fn parallel_commands_lose_no_change() {
    let pids = Vec::from_iter(1..=10);
    let site = Site::of(&pids);
    site.succeeds("keygen --all");
    let key = |file: String| SecretKey::load(site.path(&file)).unwrap().public_key();
    let old_key = |pid| key(format!("server-{pid}.key"));
    let new_key = |pid| key(format!("server-{pid}.new.key"));

    run_in_parallel(&site, &pids, "--replace");
    for &pid in &pids {
        assert_eq!(site.config().public_keys(Pid::new(pid)), [old_key(pid), new_key(pid)]);
    }
    run_in_parallel(&site, &pids, "--retire");
    for &pid in &pids {
        assert_eq!(site.config().public_keys(Pid::new(pid)), [new_key(pid)]);
    }
}

/// The command reaches the file through a link in another folder, which is not locked.
#[test]
fn a_folder_that_stays_locked_is_named_and_nothing_is_written() {
    let site = with_keys();
    let before = site.read("config.json");
    let folder = File::open(site.directory()).unwrap();
    folder.lock().unwrap();
    let elsewhere = Site::empty();
    symlink(site.config_file(), elsewhere.config_file()).unwrap();

    let path = site.directory().canonicalize().unwrap();
    let cause = format!("other processes have kept {} locked for 10 s", path.display());
    elsewhere.refuses("keygen --pid 1 --replace", &cause);
    assert_eq!(site.read("config.json"), before);
    assert!(!elsewhere.path("server-1.new.key").exists());
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_system_without_locks_does_not_prevent_an_edit() {
    harness::with_system_faults(&["flock:ENOLCK:100"], || {
        let site = Site::of(&[1]);
        let finished = site.run("keygen --all");
        // The fault occurs in `node`, so pass on its report to the harness.
        eprintln!("{}", finished.stderr.join("\n"));
        assert_eq!(finished.code, Some(0));
        assert!(site.config().public_key(Pid::new(1)).is_some());
    });
}

/// A directory whose name a shell would split and expand.
const AWKWARD: &str = "Ann's \"$HOME\" *";

/// Runs `keygen` for a configuration and keys in the directory [`AWKWARD`].
fn keygen_elsewhere(site: &Site, task: &[&str]) -> Finished {
    let config = format!("{AWKWARD}/config.json");
    let arguments = [&["keygen", "--config", &config, "--out-dir", AWKWARD], task].concat();
    site.node(&arguments).finish()
}

/// Begins to rotate the key of server 2 in the directory [`AWKWARD`]. Also returns the output.
fn rotation_elsewhere() -> (Site, Finished) {
    let site = Site::of(&[1, 2]);
    fs::create_dir(site.path(AWKWARD)).unwrap();
    fs::copy(site.config_file(), site.path(AWKWARD).join("config.json")).unwrap();
    assert_eq!(keygen_elsewhere(&site, &["--all"]).code, Some(0));
    let output = keygen_elsewhere(&site, &["--pid=2", "--replace"]);
    assert_eq!(output.code, Some(0), "{output:#?}");
    (site, output)
}

/// Pastes each command that stands between backticks into a shell. Our `node` is not in its `PATH`.
fn paste_commands(site: &Site, output: &Finished) {
    for command in output.text().split('`').skip(1).step_by(2) {
        let finished = Process::spawn(site.command("sh").args(["-c", command])).finish();
        assert_eq!(finished.code, Some(0), "{command}: {finished:#?}");
    }
}

fn key_elsewhere(site: &Site, file: &str) -> PublicKey {
    SecretKey::load(site.path(AWKWARD).join(file)).unwrap().public_key()
}

fn keys_listed_elsewhere(site: &Site) -> Vec<PublicKey> {
    let config = Config::load(site.path(AWKWARD).join("config.json")).unwrap();
    config.public_keys(Pid::new(2)).to_vec()
}

#[test]
fn the_commands_of_the_hint_work_as_printed() {
    let (site, hint) = rotation_elsewhere();
    let new = key_elsewhere(&site, "server-2.new.key");
    paste_commands(&site, &hint);
    assert_eq!(key_elsewhere(&site, "server-2.key"), new);
    assert_eq!(keys_listed_elsewhere(&site), [new]);
}

#[test]
fn the_command_in_the_error_of_an_unfinished_rotation_works_as_printed() {
    let (site, _) = rotation_elsewhere();
    let new = key_elsewhere(&site, "server-2.new.key");
    let error = keygen_elsewhere(&site, &["--pid=2", "--replace"]);
    assert_eq!(error.code, Some(2));
    paste_commands(&site, &error);
    assert_eq!(keys_listed_elsewhere(&site), [new]);
}

#[test]
fn the_hint_names_no_old_key_file_that_does_not_exist() {
    let site = Site::of(&[1, 2]);
    site.succeeds("keygen --all --out-dir keys");
    let hint = site.succeeds("keygen --pid 2 --replace").join("\n");
    let instruction = "Move ./server-2.new.key over the key file that server 2 reads";
    assert!(hint.contains(instruction), "{hint}");
    assert!(!hint.contains("server-2.key"), "{hint}");
}

#[test]
fn a_second_replacement_needs_the_first_one_finished() {
    let site = with_keys();
    let replace = "keygen --pid 2 --replace";
    site.succeeds(replace);
    fs::rename(site.path("server-2.new.key"), site.path("server-2.key")).unwrap();
    let before = site.read("config.json");
    site.refuses(replace, "server 2 has an old and a new key in ./config.json");
    assert!(!site.path("server-2.new.key").exists());
    assert_eq!(site.read("config.json"), before);
    // Another server's key can be replaced meanwhile.
    site.succeeds("keygen --pid 1 --replace");
}

#[test]
fn no_secret_key_is_left_if_the_configuration_cannot_be_written() {
    let site = with_keys();
    let before = site.read("config.json");
    // The file's name is already as long as a name can be, so the longer name of its temporary
    // replacement is rejected.
    let longest = format!("{}.json", "x".repeat(250));
    fs::rename(site.config_file(), site.path(&longest)).unwrap();
    let replace = &format!("keygen --pid 2 --replace --config {longest}");
    site.refuses(replace, "cannot replace");
    assert!(!site.path("server-2.new.key").exists());
    assert_eq!(fs::read_to_string(site.path(&longest)).unwrap(), before);
}

#[test]
fn wrong_arguments_are_named() {
    let site = with_keys();
    let plain = Site::of(&[1, 2]);
    SecretKey::generate().unwrap().save(plain.path("some.key")).unwrap();
    fs::write(plain.path("open.key"), "").unwrap();
    site.refuses("keygen", "--out <FILE>|--all|--replace|--retire");
    site.refuses("keygen --pid 1", "<--out <FILE>|--all|--replace|--retire>");
    site.refuses("keygen --replace", "--pid <N>");
    site.refuses("keygen --retire", "--pid <N>");
    site.refuses("keygen --pid 1 --all", "cannot be used with");
    site.refuses("keygen --pid 1 --out x", "cannot be used with");
    site.refuses("keygen --pid 1 --replace --retire", "cannot be used with");
    site.refuses("keygen --pid 1 --replace --all", "cannot be used with");
    site.refuses("keygen --pid 1 --retire --out-dir x", "cannot be used with");
    site.refuses("keygen --pid -1 --replace", "'-1'");
    site.refuses("keygen --pid 7 --replace", "./config.json, which lists 1, 2");
    site.refuses("keygen --pid 7 --retire", "server 7 is not listed in ./config.json");
    site.refuses("keygen --pid 1 --retire", "server 1 has one key in ./config.json");
    plain.refuses("keygen --pid 1 --replace", "./config.json has no keys");
    plain.refuses("keygen --pid 1 --retire", "./config.json has no keys");
    site.refuses("keygen --all --out x", "cannot be used with");
    site.refuses("keygen --out x --out-dir y", "cannot be used with");
    site.refuses("--pid 1 keygen --all", "cannot be used with");
    site.refuses("--pid 1", "use `--secret-key FILE`");
    site.refuses("--pid 1 --secret-key server-2.key", "listed for server 2");
    site.refuses("--pid 1 --secret-key none.key", "none.key");
    site.refuses("--all --secret-key server-1.key", "is not a directory");
    plain.refuses("--pid 1 --secret-key some.key", "no public keys");
    plain.refuses("--pid 1 --secret-key open.key", "chmod 600");
}
