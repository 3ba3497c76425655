# Stops the cluster, saves its most up-to-date log as backups/replaced-TIME.backup, and starts a new cluster with
# the release of this directory. Without options, that keeps every command and its result.
#
#   -e backup=FILE           go back to this backup
#   -e before=INDEX          drop this command and all later ones
#   -e base=FILE             continue this backup, to reach commands before the latest snapshot
#   -e majority_lost=true    continue with the logs of a minority, which may lack answered commands
#   -e replay=true           let the release apply commands again that another one has applied
#   -e undo_upgrade=true     the same, for all commands since the latest upgrade
#   -e restore_options=...   pass --reset-time, --keep-time or --without-state to `raftctl restore`
#   -e confirmed=true        do not ask
#
# The variable `plan` comes from raftctl:
#
#   serving   the machines whose servers have a leader
#   leader    the one of these that leads, or none if the cluster does not serve
#   voter     a machine on which the new cluster can begin, preferably the leader's
#   started   the machines on which systemd runs the server
#   held      the machines that an earlier restore has stopped
#   outsiders the addresses at which this run cannot stop a server
#   changes   sentences about the servers that move, join or leave
#   program, prevailing_program   the release of the leader, and that of most servers
- name: Look at the machines
  ansible.builtin.import_playbook: survey.yml

- name: Check the request
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Check the options
      ansible.builtin.assert:
        that:
          - not ansible_check_mode
          - "[backup is defined, base is defined, undo_upgrade | default(false) | bool] | select | length <= 1"
        fail_msg: A restore has no --check, and takes only one of the options backup, base and undo_upgrade.
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Check the working directory
      ansible.builtin.import_tasks: tasks/directory.yml

    - name: Describe the request
      ansible.builtin.set_fact:
        restore_request:
          has_backup: "{{ backup is defined }}"
          majority_lost: "{{ majority_lost | default(false) | bool }}"

    - name: Compare the inventory with the machines
      ansible.builtin.import_tasks: tasks/plan.yml
      vars:
        request:
          restore: "{{ restore_request }}"

# A machine that fails here takes no part in the new cluster, and the run ends with an error.
- name: Copy the files
  hosts: servers
  timeout: "{{ patience }}"
  tasks:
    # Each server gets a new key, because the old cluster may have revoked its present one.
    - name: Stage the files
      ansible.builtin.import_tasks: tasks/stage.yml
      vars:
        needs_new_key: true

- name: Replace the cluster
  hosts: servers
  any_errors_fatal: true
  vars:
    undoes_upgrade: "{{ undo_upgrade | default(false) | bool }}"
    replays: "{{ replay | default(false) | bool or undoes_upgrade }}"
    drops_state: "{{ '--without-state' in restore_options | default('') }}"
    # The file from which the new cluster starts.
    source: "{{ transfer ~ '/incoming.backup' if backup is defined else home ~ '/outgoing.backup' }}"
    # The machine that tries the restore while the old cluster still runs, if any can.
    tester: "{{ plan.voter if backup is defined else plan.leader }}"
    # The new cluster begins where the file already is, so that no upload prolongs the outage.
    origin: "{{ plan.voter if backup is defined else choice.best }}"
    save_log: >-
      {{ ctl }} backup {{ home }}/outgoing.backup --force
      {% if base is defined %} --base {{ transfer }}/incoming.backup {% endif %}
      {% if undoes_upgrade %} --base {{ home }}/before-upgrade.backup {% endif %}
  tasks:
    - name: Plan again, without the machines that have failed
      ansible.builtin.import_tasks: tasks/plan.yml
      vars:
        request:
          restore: "{{ restore_request }}"

    - name: Read the clock
      ansible.builtin.command: date +%s
      register: clock
      changed_when: false

    - name: Compare it with yours, because the time of a cluster never goes back
      ansible.builtin.fail:
        msg: The clock of {{ inventory_hostname }} differs from yours by {{ difference }} s. Correct the one that is wrong.
      vars:
        difference: "{{ (clock.stdout | int - now().timestamp()) | abs | int }}"
      when: difference > 30

    - name: Require that no server runs outside this run. Stop it, or list its machine under `servers`
      ansible.builtin.wait_for:
        host: "{{ item.host }}"
        port: "{{ item.port }}"
        state: stopped
        timeout: 10
      loop: "{{ plan.outsiders }}"
      when: inventory_hostname == plan.voter

    - name: Stage the configuration
      ansible.builtin.template:
        src: config.json.j2
        dest: "{{ staged }}/config.json"
        mode: "0644"
        validate: env -C {{ staged }} {{ program }} {{ options }} --check-files --pid {{ pid }} --config %s --secret-key secret.key
      vars:
        # The new cluster leaves out the machines that are away, so that their old data cannot disturb it.
        listed_keys: {}
      changed_when: false

    - name: Upload the backup or the base
      ansible.builtin.import_tasks: tasks/upload.yml
      vars:
        upload: "{{ backup if backup is defined else base }}"
      when: base is defined or (backup is defined and inventory_hostname == tester)

    - name: Try the restore while the old cluster still runs
      when: inventory_hostname == tester
      block:
        - name: Back up the running server
          ansible.builtin.command: "{{ save_log }}"
          when: backup is undefined
          changed_when: false

        # If the given backup can be continued, no snapshot hides any of these commands.
        - name: Back up the commands that the given backup lacks, in order to count them
          ansible.builtin.shell: "{{ save_log }} --base {{ source }} || {{ save_log }}"
          when: backup is defined and inventory_hostname in plan.serving
          changed_when: false

        - name: Prepare the new cluster
          ansible.builtin.import_tasks: tasks/convert.yml
          vars:
            applied: "{{ plan }}"

    - name: Say what the restore does
      ansible.builtin.debug:
        msg: "{{ lookup('template', 'question.j2') }}"
      run_once: true # noqa: run-once[task]

    - name: Ask for confirmation
      ansible.builtin.pause:
        prompt: Type yes to do this
      run_once: true # noqa: run-once[task]
      register: answer
      when: not confirmed | default(false) | bool

    - name: End a run that is declined
      when: answer is not skipped and answer.user_input != 'yes'
      block:
        - name: Delete the prepared data directory
          ansible.builtin.command: "{{ as_service }} rm -rf {{ home }}/restored"
          when: inventory_hostname == tester
          changed_when: false

        - name: Report that nothing has changed
          ansible.builtin.fail:
            msg: The restore is declined, and the cluster is unchanged. Without a terminal, pass -e confirmed=true.
          run_once: true # noqa: run-once[task]

    # No link points at this file, so that a repeated command cannot restore it by accident.
    - name: Name the file for the old cluster's log
      ansible.builtin.set_fact:
        saved_as: replaced-{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}.backup

    - name: Stop the old cluster, and save its log
      vars:
        # How far back a log reaches differs between the servers. If the leader stops last, it keeps the most up-to-date
        # log, so the restore uses the one that was tried.
        stops_last: "{{ inventory_hostname == plan.leader and (before is defined or base is defined or undoes_upgrade) }}"
      block:
        - name: Stop the servers
          ansible.builtin.import_tasks: tasks/hold.yml
          when: not stops_last

        - name: Stop the leader
          ansible.builtin.import_tasks: tasks/hold.yml
          when: stops_last

        - name: Inspect the log
          ansible.builtin.command: "{{ ctl }} inspect --json"
          register: log
          failed_when: false
          changed_when: false

        - name: Choose the most up-to-date log, on the machine `choice.best`
          ansible.builtin.import_tasks: tasks/plan.yml
          vars:
            request:
              choose_log: "{{ restore_request }}"
            plan_name: choice

        - name: Back up that log
          ansible.builtin.command: "{{ save_log }}"
          when: inventory_hostname == choice.best
          changed_when: true

        - name: Prepare the new cluster from that log
          ansible.builtin.import_tasks: tasks/convert.yml
          vars:
            applied: "{{ choice }}"
          when: backup is undefined and inventory_hostname == choice.best

        - name: Fetch the log, in case this machine dies before the others have the state
          ansible.builtin.import_tasks: tasks/fetch.yml
          when: backup is undefined and inventory_hostname == choice.best
      rescue:
        - name: Allow the old server to start again
          ansible.builtin.command: "{{ as_service }} rm -f {{ home }}/data/hold"
          when: inventory_hostname not in plan.held
          failed_when: false
          changed_when: true

        - name: Start the old server again
          ansible.builtin.systemd_service:
            name: "{{ service }}"
            state: started
          when: inventory_hostname in plan.started
          failed_when: false

        - name: Report the failure
          ansible.builtin.fail:
            msg: The restore has failed for the reason above. It has set no data aside, and has started the servers that it had stopped.

    - name: Switch to the new cluster
      block:
        - name: Install the files
          ansible.builtin.import_tasks: tasks/install.yml

        # The first server goes ahead, so that the next run always finds either the old cluster or the new one.
        - name: Switch the first server to the new cluster
          ansible.builtin.import_tasks: tasks/switch.yml
          when: inventory_hostname == origin

        - name: Switch the others
          ansible.builtin.import_tasks: tasks/switch.yml
          when: inventory_hostname != origin
      rescue:
        - name: Report that the cluster is stopped
          ansible.builtin.fail:
            msg: >-
              THE CLUSTER IS STOPPED, because a machine has failed for the reason above.
              Repair that machine or leave it out with --limit '!HOST', and run the same command again.

    - name: Start the server
      ansible.builtin.systemd_service:
        name: "{{ service }}"
        enabled: true
        state: started

    - name: Wait for the servers
      ansible.builtin.import_tasks: tasks/ready.yml

    - name: Fetch the log that the given backup has replaced, now that the outage is over
      ansible.builtin.import_tasks: tasks/fetch.yml
      when: backup is defined and inventory_hostname == choice.best

    - name: Report that the new cluster runs. Any machine that was away needs rejoin.yml
      ansible.builtin.debug:
        msg: The old cluster ran until {{ choice.time }}. Its data is in backups/{{ saved_as }}
      when: inventory_hostname == choice.best

    - name: Notice a commit that was pushed meanwhile, since this run may have put older tokens back
      ansible.builtin.import_tasks: tasks/checkout.yml
