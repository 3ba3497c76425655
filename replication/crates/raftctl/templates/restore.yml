# Stops the cluster, saves its most up-to-date log in the folder backups, and starts a new cluster with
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
- name: Install the files
  ansible.builtin.import_playbook: files.yml

- name: Replace the cluster
  hosts: servers
  any_errors_fatal: true
  vars:
    machines: "{{ ansible_play_hosts | map('extract', hostvars) }}"
    # The new cluster leaves out the machines that are away, so that their old data cannot disturb it.
    listed_keys: {}
    with_logs: "{{ machines | selectattr('log.stdout', 'search', 'cluster_id.: .[0-9a-f]') }}"
    choice: "{{ chosen.stdout | from_json }}"
    best: "{{ with_logs[choice.position].inventory_hostname if with_logs else '' }}"
    # The new cluster begins where the backup already is, so that no upload prolongs the outage.
    origin: "{{ (machines | selectattr('voter') | first).inventory_hostname if backup is defined else best }}"
    source: "{{ home }}/{{ 'incoming' if backup is defined else 'outgoing' }}.backup"
    undoes_upgrade: "{{ undo_upgrade | default(false) | bool }}"
    base_file: "{{ 'before-upgrade.backup' if undoes_upgrade else 'incoming.backup' if base is defined else '' }}"
    replays: "{{ replay | default(false) | bool or undoes_upgrade }}"
    cut: "{{ '--before ' ~ before | quote if before is defined else '' }}"
    extra: "{{ restore_options | default('') }}"
  tasks:
    - name: Check the request
      ansible.builtin.assert:
        that:
          - not ansible_check_mode
          - 2 * ansible_play_hosts | length > groups.servers | length
          - backup is undefined or not base_file
        fail_msg: A restore needs most machines of inventory.yml, has no --check, and takes either a backup or a base.
        quiet: true

    - name: Compare the clock with yours, because the time of a cluster never goes back
      ansible.builtin.command: date +%s
      register: clock
      failed_when: (clock.stdout | int - now().timestamp()) | abs > 30
      changed_when: false

    - name: Require that no server runs on a machine that is retired or out of reach. Stop it, or switch it off
      ansible.builtin.wait_for: {host: "{{ item }}", port: 4001, state: stopped, timeout: 10}
      loop: "{{ groups.all | difference(ansible_play_hosts) }}"
      run_once: true # noqa: run-once[task]

    - name: Upload the backup or the base
      ansible.builtin.import_tasks: tasks/upload.yml
      when: base is defined or backup is defined and inventory_hostname == origin

    - name: Prepare the new cluster from the given backup, while the old one still serves
      ansible.builtin.import_tasks: tasks/stage.yml
      when: backup is defined and inventory_hostname == origin

    - name: Ask for confirmation. Any answer but yes ends the run here, before it stops a server
      ansible.builtin.pause:
        prompt: >-
          This stops the cluster, and starts a new one with {{ release }}.
          {{ 'ALL COMMANDS AFTER ' ~ backup ~ ' ARE LOST.' if backup is defined else '' }}
          {{ 'ALL COMMANDS FROM ' ~ before ~ ' ON ARE LOST.' if cut else '' }}
          {{ 'RESULTS THAT CLIENTS HAVE RECEIVED MAY CHANGE.' if replays else '' }}
          If a later step fails, the cluster stays stopped: see "An unfinished restore" in the book.
          Type yes to continue
      register: answer
      failed_when: answer.user_input != 'yes'
      when: not confirmed | default(false) | bool

    # The unit refuses to start beside this file, so not even a reboot brings the old cluster back.
    - name: Stop the server, and keep it stopped
      ansible.builtin.shell: |
        set -e
        if [ -d {{ home }}/data ]; then {{ as_service }} touch {{ home }}/data/hold; sync {{ home }}/data; fi
        systemctl stop {{ service }}
      changed_when: true

    - name: Inspect its log
      ansible.builtin.command: "{{ ctl }} inspect --json"
      register: log
      failed_when: false
      changed_when: false

    - name: Choose the most up-to-date log. Without a majority, pass -e majority_lost=true or -e backup=FILE
      ansible.builtin.command:
        cmd: /usr/local/bin/raftctl choose-log - --json {{ '--allow-minority' if backup is defined or majority_lost | default(false) | bool else '' }}
        stdin: "{{ with_logs | map(attribute='log.stdout') | join }}"
      register: chosen
      run_once: true # noqa: run-once[task]
      when: with_logs | length > 0 or backup is undefined
      changed_when: false

    - name: Back up that log
      ansible.builtin.command: "{{ ctl }} backup {{ home }}/outgoing.backup --force {{ '--base ' ~ home ~ '/' ~ base_file if base_file else '' }}"
      when: inventory_hostname == best
      changed_when: true

    - name: Continue from that log
      when: backup is undefined and inventory_hostname == best
      block:
        - name: Let the release that ran turn the commands into a snapshot. If it cannot, pass -e replay=true
          ansible.builtin.command: >-
            {{ raftctl }} compact {{ source }} {{ source }} --force --allow-replay
            --program /opt/{{ service }}/{{ choice.prevailing_program | string | basename | quote }} -- {{ replay_options }}
          when:
            - raft_service | bool and not (cut or replays)
            - "[choice.program, choice.prevailing_program] is not subset([program | basename])"
          changed_when: true

        - name: Prepare the new cluster from that log
          ansible.builtin.import_tasks: tasks/stage.yml

        - name: Fetch the log, in case this machine dies before the others have the state
          ansible.builtin.import_tasks: tasks/fetch.yml

    - name: Write the configuration
      ansible.builtin.template: {src: config.json.j2, dest: "{{ etc }}/config.json", mode: "0644"}

    # The first server goes ahead, so that the next run always finds either the old cluster or the new one.
    - name: Switch the first server to the new cluster
      ansible.builtin.import_tasks: tasks/switch.yml
      when: inventory_hostname == origin

    - name: Switch the others
      ansible.builtin.import_tasks: tasks/switch.yml
      when: inventory_hostname != origin

    - name: Start the server
      ansible.builtin.systemd_service: {name: "{{ service }}", enabled: true, state: started}

    - name: Wait for the servers
      ansible.builtin.import_tasks: tasks/ready.yml

    - name: Fetch the log that the given backup has replaced, now that the outage is over
      ansible.builtin.import_tasks: tasks/fetch.yml
      when: backup is defined and inventory_hostname == best

    - name: Report that the new cluster runs. Any machine that was away needs rejoin.yml
      ansible.builtin.debug: {msg: "The old cluster ran until {{ (log.stdout | from_json).time }}. Its data is in backups/latest.backup."}
      when: inventory_hostname == best
