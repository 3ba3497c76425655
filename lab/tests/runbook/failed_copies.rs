//! Checks that a procedure stops at a failed copy, before it touches a server.

use crate::site::Site;

const PROCESS_IDS: &str =
    "for pid in 1 2 3; do ssh server-$pid systemctl show -P MainPID raft-kv; done";

#[test]
fn a_failed_copy_stops_a_procedure() {
    Site::with(|site| {
        site.follow("First start");
        site.follow("Back up");
        let processes = site.run(PROCESS_IDS);
        let config = site.run("ssh server-2 cat $config");

        for (heading, destination) in [
            ("Restore", "server-1/var/backups/restore.backup"),
            ("New addresses", "server-2$config.new"),
        ] {
            site.run(&format!("ln -s /dev/full {destination}"));
            let errors = site.follow_to_failure(heading);
            assert!(errors.contains("No space left on device"), "{errors}");
            assert_eq!(site.run(PROCESS_IDS), processes);
        }
        assert_eq!(site.run("ssh server-2 cat $config"), config);
    });
}
