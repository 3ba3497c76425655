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

        site.run("on 1 'mount -t tmpfs -o size=4k tmpfs /var/lib/raft-kv.cluster'");
        let errors = site.follow_to_failure("Restore");
        assert!(errors.contains("No space left on device"), "{errors}");
        assert_eq!(site.processes(), processes);
        assert_eq!(site.run("on 2 cat $config"), config);

        // A full disk on the first machine does not keep new passwords from the others.
        let errors = site.run_to_failure(
            "on 1 umount /var/lib/raft-kv.cluster
            on 1 ln -s /dev/full /var/lib/raft-kv.cluster/next.tar.new
            echo another-password-of-the-clients >>clients/password
            ./cluster push",
        );
        assert!(errors.contains("has not reached these servers: 1."), "{errors}");
        site.run("cmp clients/password machine-3/etc/$name/clients/password");
    });
}
