# Checks the settings, and looks at each machine. This changes nothing. All other playbooks begin with it,
# and pass the names of their options in `known_options`.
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

    # Ansible itself only warns about such a line, and skips it.
    - name: Require that each machine is listed under `hosts`
      ansible.builtin.assert:
        that: misplaced | length == 0
        fail_msg: In inventory.yml, indent the line of {{ misplaced | join(', ') }} so that it is under `hosts`.
        quiet: true
      vars:
        inventory_groups: "{{ lookup('file', 'inventory.yml') | from_yaml | dict2items | map(attribute='value') | select }}"
        misplaced: "{{ inventory_groups | map('list') | flatten | difference(['hosts', 'vars', 'children']) }}"
      run_once: true # noqa: run-once[task]

    # Otherwise a typo such as `-e befor=18` or `votr: false` would be ignored.
    - name: Require that each variable is known
      ansible.builtin.fail:
        msg: >-
          This playbook does not know {{ unknown | join(', ') }}. Its options are {{ known_options | join(', ') }}.
          A variable of your own needs a default in group_vars/all.yml.
      vars:
        settings: "{{ lookup('file', 'group_vars/all.yml') | from_yaml | list }}"
        known: "{{ known_options + settings + ['pid', 'info', 'groups', 'group_names', 'playbook_dir'] }}"
        unknown: "{{ hostvars[inventory_hostname].keys() | reject('match', 'ansible_|inventory_') | difference(known) }}"
      when: unknown | length > 0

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
