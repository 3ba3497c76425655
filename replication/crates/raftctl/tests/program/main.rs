//! Runs the program against servers in this process.

mod backup;
mod init;
mod log;
mod member;
mod reconfigure;
mod rehearse;
mod status;
mod support;

use harness::Site;

use self::support::Operate;

#[test]
fn wrong_use_and_failures_have_different_exit_statuses() {
    let site = Site::of(&[1]);
    site.expect("status", 2, "-d <DIR>");
    site.expect("-d 1 transfer-leader two", 2, "invalid value");
    site.expect("-d 1 member add 2 b:2 --info {", 2, "invalid value");
    site.expect("-d 1 member update 1", 2, "--url");
    site.expect("member remove 1 --file-only", 2, "--config");
    site.expect("-d 1 ready", 1, "no server runs in 1");
    site.expect("inspect config.json", 1, "not a backup");
    site.expect("completions bash", 0, "transfer-leader");
    site.expect("--help", 0, "Examples:");
}
