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

        // With one such machine, the restore would go on.
        site.run("for machine in 1 3; do on $machine mount -t tmpfs -o size=4k tmpfs /var/lib/$name.cluster; done");
        let errors = site.follow_to_failure("Restore");
        assert!(errors.contains("No space left on device"), "{errors}");
        assert_eq!(site.processes(), processes);
        assert_eq!(site.run("on 2 cat $config"), config);
    });
}
