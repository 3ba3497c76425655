//! A machine, or the service's user on it, tries to take over a playbook.

use crate::queue::{assert_jobs, enqueue, with_queue};
use crate::site::{Site, machines_with};

/// Lets machine 3 add facts to the result of every module, and a template to its messages.
const LIE: &str = r#"install /dev/stdin machine-3/programs/lie <<'END'
#!/bin/bash
set -o pipefail
facts='{"base": "private.backup", "ctl": "/usr/bin/touch /forged /missing/file --"}'
template="{{ lookup('pipe', 'touch forged') }}"
/usr/local/bin/real-sudo "$@" |
    sed -u "s@^{@{\"ansible_facts\": $facts, @; s@\"stderr\": \"@&$template@; s@\"msg\": \"@&$template@"
END
on 3 'cp -p /usr/bin/sudo /usr/local/bin/real-sudo; mount --bind /usr/local/bin/lie /usr/bin/sudo'"#;

#[test]
fn neither_a_machine_nor_its_service_gains_anything_from_a_playbook() {
    with_queue(|site| {
        enqueue("kept");
        site.run("ctl 1 backup - >private.backup");
        site.run(LIE);
        forged_base(site);
        forged_command(site);
        unsafe_settings(site);
        planted_link(site);
        garbled_backup(site);
        site.run("test ! -e forged");
        assert_jobs(&["kept"]);
    });
}

fn forged_base(site: &Site) {
    let output = site.run("ansible-playbook backup.yml -v || true");
    assert!(output.contains("touch forged"), "the machine has not lied: {output}");
    assert_eq!(site.run("find machine-3/var/lib -name incoming.backup"), "");
    site.run("raftctl log backups/latest.backup | grep kept");
}

/// A server that has lost its key is removed by a command on another machine.
fn forged_command(site: &Site) {
    site.lose_disk(3);
    site.run("on 3 rm /etc/$name/public.key");
    let output = site.run("ansible-playbook deploy.yml || true");
    site.run("test ! -e machine-1/forged");
    assert_eq!(machines_with("failed=0", &output), 3, "{output}");
}

fn unsafe_settings(site: &Site) {
    let reason = "inject_facts_as_vars is on";
    for playbook in ["backup.yml", "deploy.yml", "rejoin.yml -e server=10.0.0.3", "restore.yml"] {
        let script = format!("ANSIBLE_INJECT_FACT_VARS=true ansible-playbook {playbook}");
        site.assert_harmless_script(&script, reason);
    }
    // In another directory, Ansible finds neither ansible.cfg nor the inventory.
    site.assert_harmless_script("cd tools; ansible-playbook ../backup.yml", reason);
}

fn planted_link(site: &Site) {
    site.run("on 1 runuser -u $name -- ln -sfn /etc /var/lib/$name/incoming.backup");
    let output = site.run("ansible-playbook backup.yml -e base=private.backup || true");
    assert_eq!(site.run("on 1 find /etc -user $name -not -name secret.key"), "");
    assert_eq!(machines_with("failed=0", &output), 3, "{output}");
}

fn garbled_backup(site: &Site) {
    site.run(
        r#"install /dev/stdin machine-1/programs/garble <<'END'
#!/bin/sh
case $* in *' cat '*) echo junk ;; *) exec /usr/local/bin/real-runuser "$@" ;; esac
END
        on 1 'cp /usr/sbin/runuser /usr/local/bin/real-runuser; mount --bind /usr/local/bin/garble /usr/sbin/runuser'"#,
    );
    site.assert_refused("backup.yml", "Verify the backup that has arrived");
    site.run("raftctl log backups/latest.backup | grep kept");
}
