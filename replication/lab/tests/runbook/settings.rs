//! Ordinary ways to set up Ansible and the machines, beyond those that the book shows.

use crate::queue::{assert_jobs, enqueue, with_queue};

/// Has a machine that is no server, whose variables would be mistakes on a server.
const SHARED_INVENTORY: &str = "
web:
  hosts:
    www: {team: shop, servers: 4}
all:
  vars:
    time_server: 10.0.0.254";

#[test]
fn two_playbooks_run_in_one_command_with_a_shared_inventory_and_encrypted_values() {
    with_queue(|site| {
        enqueue("kept");
        let before = site.processes();
        site.run(&format!(
            "export ANSIBLE_VAULT_PASSWORD_FILE=password
            echo secret >password
            echo '{SHARED_INVENTORY}' >production.yml
            ansible-vault encrypt_string --name mail_password secret | sed 's/^/    /' >>production.yml
            (echo; cat inventory.yml) >>production.yml
            rm inventory.yml
            sed -i 's/--drain 0/--drain {{{{ drain }}}}/' group_vars/all.yml
            ansible-vault encrypt_string --name drain 0 >>group_vars/all.yml

            ansible-playbook -i production.yml backup.yml deploy.yml -e restart=true
            raftctl log backups/latest.backup | grep kept"
        ));
        assert_ne!(site.processes(), before);

        site.play("-i production.yml --vault-password-file password deploy.yml restore.yml");
        assert_jobs(&["kept"]);
    });
}

#[test]
fn a_server_can_move_to_all_addresses_at_its_port() {
    with_queue(|site| {
        // The machines share their network, so this server needs a port of its own.
        site.run(r#"sed -i 's/pid: 3/&, info: {clients: "127.0.0.1:8083"}/' inventory.yml"#);
        site.play("deploy.yml");
        site.run("curl --fail http://127.0.0.1:8083/ready");

        site.run("sed -i s/127.0.0.1/0.0.0.0/ inventory.yml");
        site.play("deploy.yml");
        site.run("curl --fail http://10.0.0.3:8083/ready");
    });
}
