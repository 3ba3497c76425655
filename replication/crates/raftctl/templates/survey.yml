# Checks Ansible's settings, and looks at each machine. This changes nothing. All other playbooks begin with it.
- name: Check Ansible's settings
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

    - name: Require that the inventory has servers
      ansible.builtin.assert:
        that: groups.servers | default([]) | length > 0
        fail_msg: inventory.yml lists no machine under `servers`.
        quiet: true
      run_once: true # noqa: run-once[task]

# A machine that fails here takes no part in later plays, and the run ends with an error.
- name: Look at the machines
  hosts: servers
  tasks:
    # The answer may be forged, so no task uses it. It goes to `raftctl plan` on your machine, in tasks/plan.yml.
    - name: Describe the machine # noqa: risky-shell-pipe
      ansible.builtin.shell:
        cmd: |
          answer() { if test "$@"; then echo true; else echo false; fi; }
          earlier_releases() {
            for file in /opt/{{ service }}/*; do
              if [ {{ link }} -nt "$file" ]; then basename "$file"; fi
            done
          }
          cat <<END
          {
            "release": "$(readlink {{ link }} | xargs -r basename)",
            "earlier_releases": "$(earlier_releases | xargs)",
            "key": "$(cat {{ etc }}/public.key)",
            "has_identity": $(answer -e {{ home }}/data/identity),
            "is_held": $(answer -e {{ home }}/data/hold),
            "is_started": $(answer -n "$(systemctl is-active {{ service }} | grep ^activ)"),
            "server": $({{ ctl }} survey --config {{ etc }}/config.json || echo null)
          }
          END
      register: survey
      # The others wait for a machine that hangs here, even with a revocation.
      timeout: 60
      check_mode: false
      changed_when: false
