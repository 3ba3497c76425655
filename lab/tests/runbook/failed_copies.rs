//! Checks that a procedure stops at a failed copy or a wrong file, before it touches a server.

use crate::site::Site;

#[test]
fn a_failed_copy_stops_a_procedure() {
    Site::with(|site| {
        site.follow("First start");
        let processes = site.processes();
        let config = site.run("on 2 cat $config");

        site.run("head -c 200 latest.backup >truncated.backup; echo no program >next/$name");
        let errors = site.run_to_failure("./cluster --yes restore truncated.backup");
        assert!(errors.contains("The cluster is untouched"), "{errors}");
        let errors = site.run_to_failure("./cluster restore latest.backup");
        assert!(errors.contains("cancelled"), "{errors}");
        let errors = site.run_to_failure("./cluster upgrade next/$name --no-rehearsal");
        assert!(errors.contains("cannot run"), "{errors}");
        let errors = site.follow_to_failure("First start");
        assert!(errors.contains("already has data"), "{errors}");

        for (heading, destination) in [
            ("Restore", "machine-1/var/lib/$name/restore.backup.new"),
            ("New addresses", "machine-2$config.new"),
        ] {
            site.run(&format!(
                "rm -f machine-1/var/lib/$name/restore.backup; ln -s /dev/full {destination}"
            ));
            let errors = site.follow_to_failure(heading);
            assert!(errors.contains("No space left on device"), "{errors}");
        }
        assert_eq!(site.processes(), processes);
        assert_eq!(site.run("on 2 cat $config"), config);
    });
}
