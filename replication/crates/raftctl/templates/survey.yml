# Checks the settings, and looks at each machine. This changes nothing. All other playbooks begin with it.
- name: Check the settings
  # With localhost, this play also runs if Ansible has found no inventory.
  hosts: all:localhost
  any_errors_fatal: true
  tags: always
  tasks:
    - name: Require that no machine can set variables
      ansible.builtin.assert:
        that: not lookup('ansible.builtin.config', 'INJECT_FACTS_AS_VARS')
        fail_msg: >-
          The setting inject_facts_as_vars is on, so one machine could take over this run.
          Run the playbook in its own directory with ANSIBLE_CONFIG=ansible.cfg, and unset ANSIBLE_INJECT_FACT_VARS.
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Require an Ansible that never evaluates a machine's answer as a template
      ansible.builtin.assert:
        that: ansible_version.full is version('2.19', '>=')
        fail_msg: The playbooks need ansible-core 2.19 or later.
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Require that the run includes a server
      ansible.builtin.assert:
        that: groups.servers | default([]) | intersect(ansible_play_hosts_all) | length > 0
        fail_msg: This run includes no machine that inventory.yml lists under `servers`. List one, and leave out --limit.
        quiet: true
      run_once: true # noqa: run-once[task]

- name: Check the settings of the servers
  hosts: servers
  any_errors_fatal: true
  tags: always
  tasks:
    # Ansible itself only warns about such a line, and skips it.
    - name: Require that each machine is listed under `hosts`
      ansible.builtin.assert:
        that: misplaced | length == 0
        fail_msg: In {{ inventory_file | basename }}, indent the line of {{ misplaced | join(', ') }} so that it is under `hosts`.
        quiet: true
      vars:
        # `from_yaml` does not know Ansible's own tags.
        listing: "{{ lookup('file', inventory_file) | regex_replace('!(vault|unsafe) ', '') | from_yaml }}"
        our_groups: "{{ [listing.get('servers'), listing.get('retired')] | select }}"
        misplaced: "{{ our_groups | map('list') | flatten | difference(['hosts', 'vars', 'children']) }}"
      when: inventory_file is search('[.]ya?ml$')
      run_once: true # noqa: run-once[task]

    # Ansible takes any word that it does not know, such as `ture`, for false.
    - name: Require that each switch is true or false
      ansible.builtin.fail:
        msg: Set {{ item }} to true or false.
      loop: [bootstrap, confirmed, downgrade, majority_lost, raft_service, replay, restart, team, undo_upgrade]
      when: lookup('vars', item, default=false) | string | lower not in ['true', 'false', 'yes', 'no']
      run_once: true # noqa: run-once[task]

# A machine that fails here takes no part in later plays, and the run ends with an error.
- name: Look at the machines
  hosts: servers
  tasks:
    - name: Look at the machine
      ansible.builtin.import_tasks: tasks/describe.yml

    # tasks/directory.yml acts on the answer, so that a wrong address does not prevent a backup.
    - name: Try the addresses for clients and for metrics
      ansible.builtin.command:
        cmd: python3 -I - {{ service }} {{ server_info.clients }} {{ server_info.metrics | default('', true) }}
        stdin: "{{ lookup('file', 'tasks/try-addresses.py') }}"
      register: address_problems
      timeout: 60
      check_mode: false
      changed_when: false
