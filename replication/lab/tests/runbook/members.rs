//! Changes of the members and their addresses, and servers that rejoin.

use crate::site::Site;
use crate::{Operator, voters};

#[test]
fn servers_join_and_leave_but_a_needed_one_stays() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        site.follow("First start");
        site.list(&[1, 2, 3, 4], &[]);
        site.run("sed -i 's/pid: 4/&, voter: false/' inventory.yml");
        operator.follow_and_check("Change the members");
        assert_eq!(site.status(4)["role"], "learner");
        site.list(&[1, 2, 3, 4], &[]);
        operator.follow_and_check("Change the members");
        assert_eq!(voters(site, 1), [1, 2, 3, 4]);

        site.list(&[1, 2, 3], &[]);
        site.follow_to_failure("Change the members", "a member that inventory.yml lacks");

        // Of the two voters that would remain, one is dead.
        site.lose_machine(3);
        site.list(&[1, 3], &[2, 4]);
        site.follow_to_failure("Change the members", "At present");
        site.run("for machine in 2 4; do ctl $machine ready; done");

        site.list(&[1, 2, 4], &[3]);
        site.follow("Change the members");
        assert_eq!(voters(site, 1), [1, 2, 4]);
    });
}

#[test]
fn a_server_comes_back_after_the_loss_of_its_disk_its_machine_or_its_key() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        operator.follow_and_check("First start");
        site.lose_disk(3);
        site.play("deploy.yml");
        operator.check();
        site.reinstall(1);
        site.play("deploy.yml");
        operator.check();

        let key = site.run("on 3 cat /etc/$name/public.key");
        site.crash(2);
        site.follow_to_failure("Lost disk", "At present");
        site.run("ctl 3 ready; on 2 systemctl start $name; await 2 ready");
        operator.follow_and_check("Lost disk");
        assert!(!site.run("ctl 1 config").contains(key.trim()));
        assert_eq!(voters(site, 1), [1, 2, 3]);

        site.run("sed -i s/10.0.0.3/10.0.1.3/ inventory.yml");
        operator.follow_and_check("One new address");
        assert_eq!(site.status(1)["members"][2]["url"], "tcp://10.0.1.3:4001");
    });
}

#[test]
fn a_run_that_finds_no_leader_says_that_it_has_not_changed_the_members() {
    Site::with(|site| {
        site.follow("First start");
        site.run("for machine in 1 2; do on $machine systemctl stop $name; done");
        site.list(&[1, 2], &[3]);
        site.follow_to_failure("Change the members", "Run deploy.yml once more");
        site.follow("Change the members");
        assert_eq!(voters(site, 1), [1, 2]);
    });
}

#[test]
fn a_new_server_that_started_before_an_interruption_is_added() {
    Site::with(|site| {
        site.list(&[1], &[]);
        site.follow("First start");
        site.list(&[1, 2], &[]);
        site.interrupt("deploy.yml", "Start the new servers");
        site.follow("Change the members");
        assert_eq!(voters(site, 1), [1, 2]);
    });
}
