# Removes a server from the cluster, sets its data aside, and adds it again with a new key.
#
#   -e server=HOST   its name in inventory.yml. Several names, with commas, must be a minority
#   -e via=HOST      ask this server for the removal, because the first of the others is down
- name: Empty the server
  hosts: "{{ server | default('servers') }}"
  any_errors_fatal: true
  vars:
    others: "{{ groups.servers | difference(ansible_play_hosts_all) | sort }}"
  tasks:
    - name: Check the checkout
      ansible.builtin.import_tasks: tasks/checkout.yml

    - name: Require that the cluster keeps its state without these servers
      ansible.builtin.fail: {msg: Name a minority of the servers with -e server=HOST. A majority needs restore.yml.}
      when: ansible_play_hosts_all | length > others | length

    - name: Remove the server and revoke its key, unless the cluster needs it
      ansible.builtin.shell: "{{ ctl }} member remove {{ pid }} --dry-run && {{ ctl }} member remove {{ pid }}"
      delegate_to: "{{ via | default(others | first) }}"
      throttle: 1
      changed_when: true

    - name: Stop it, set its data aside, and forget its key and its release
      ansible.builtin.shell: |
        set -e
        systemctl stop {{ service }}
        rm -f {{ link }} {{ etc }}/public.key
        {{ ctl }} set-aside --accept-loss
      changed_when: true

- name: Add it again
  ansible.builtin.import_playbook: deploy.yml
