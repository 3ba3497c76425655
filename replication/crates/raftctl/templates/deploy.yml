# Makes the cluster match this directory. After an interruption, run it again.
#
#   -e bootstrap=true    start a new, empty cluster
#   -e restart=true      restart each server, although nothing requires it
#   -e accept=NAME,...   accept these differences in the rehearsal of an upgrade
#   -e downgrade=true    roll out an earlier release that gives the same results
#   --skip-tags prepare  install a fix without a rehearsal and snapshots, because these cannot succeed
- name: Install the files
  ansible.builtin.import_playbook: files.yml

- name: Start the servers, change the members, and prepare an upgrade
  hosts: servers
  any_errors_fatal: true
  vars:
    machines: "{{ ansible_play_hosts | map('extract', hostvars) }}"
    # The machines whose servers have a leader. The first one changes the members.
    informed: "{{ machines | selectattr('list.rc', '==', 0) }}"
    guide: "{{ informed | map(attribute='inventory_hostname') | first | default('') }}"
    listed_keys: "{{ (hostvars[guide].list.stdout | from_json).object.Servers | items2dict('mypid', 'public_key') if guide else {} }}"
    any_data: "{{ machines | selectattr('found.has_data') | length > 0 }}"
    running_releases: "{{ machines | map(attribute='found.release') | select | unique }}"
    bootstraps: "{{ bootstrap | default(false) | bool and not guide }}"
  tasks:
    - name: End a run with --check, because the remaining steps depend on the files
      ansible.builtin.meta: end_play
      when: ansible_check_mode

    # systemd creates the folder in /run when it starts the server. A server that still waits to join has no data.
    - name: Look at the machine # noqa: risky-shell-pipe
      ansible.builtin.shell: |
        answer() { if test "$@"; then echo true; else echo false; fi; }
        edits=$(find {{ link }} /etc/systemd/system/{{ service }}.service {{ etc }}/clients/environment -newer /run/{{ service }})
        echo "release: '$(readlink {{ link }})'"
        echo "runs_later_release: $(answer {{ link }} -nt {{ program }})"
        echo "has_data: $(answer -e {{ home }}/data/identity -a -z "$({{ ctl }} status --json | grep '^  "role": "joining"')")"
        echo "is_held: $(answer -e {{ home }}/data/hold)"
        echo "is_outdated: $(answer -n "$edits")"
      register: look # as `found`, through group_vars/all.yml
      changed_when: false

    - name: Ask for the cluster's list of members
      ansible.builtin.command: "{{ ctl }} config --json"
      register: list
      failed_when: false
      changed_when: false

    - name: Refuse what could lose data or change results
      ansible.builtin.fail: {msg: "{{ (rules | rejectattr('holds') | first).advice }}"}
      when: rules | rejectattr('holds') | length > 0
      vars:
        rules:
          - holds: "{{ informed | map(attribute='list.stdout') | unique | length <= 1 }}"
            advice: The servers disagree about the members. Stop those that have missed a restore.
          - holds: "{{ listed_keys.keys() | list is subset(groups.all | map('extract', hostvars, 'pid')) }}"
            advice: The cluster has a member that inventory.yml lacks. List it under `servers` or `retired`.
          - holds: "{{ not guide or not found.has_data or key.stdout in listed_keys.get(pid, '') }}"
            advice: This server was removed, or has missed a restore. Run rejoin.yml -e server={{ inventory_hostname }}
          - holds: "{{ not found.is_held }}"
            advice: A restore has stopped this server. See "An unfinished restore" in the book, or let the server rejoin.
          - holds: "{{ not found.runs_later_release or downgrade | default(false) | bool }}"
            advice: An earlier release could change results that clients have received. Roll back a minority with rejoin.yml, else use restore.yml.
          - holds: "{{ groups.servers is subset(ansible_play_hosts) if bootstraps else any_data }}"
            advice: A new cluster needs -e bootstrap=true, and all machines. If you have lost the data, use restore.yml.

    - name: Remove a member that has lost its key and its data, so that it can be added again
      ansible.builtin.shell: "{{ ctl }} member remove {{ pid }} --dry-run && {{ ctl }} member remove {{ pid }}"
      delegate_to: "{{ guide or inventory_hostname }}"
      throttle: 1
      when: pid in listed_keys and key.stdout not in listed_keys[pid]
      changed_when: true

    # Without a leader, the keys of absent machines are unknown, so an existing file stays.
    - name: Write the configuration
      ansible.builtin.template:
        src: config.json.j2
        dest: "{{ etc }}/config.json"
        mode: "0644"
        force: "{{ guide != '' or groups.servers is subset(ansible_play_hosts) }}"
        validate: env -C {{ etc }} {{ program }} {{ options }} --check-files --pid {{ pid }} --config %s --secret-key secret.key

    - name: Start the servers that have a release
      ansible.builtin.systemd_service: {name: "{{ service }}", enabled: true, state: started}
      when: found.release != '' and list.rc != 0 and not bootstraps

    # Once any server has the release, snapshots could save its damage. So new servers get it only afterwards.
    - name: Prepare an upgrade, unless its rollout has begun
      ansible.builtin.import_tasks: tasks/prepare.yml
      when: found.release != '' and program not in running_releases and any_data
      tags: prepare

    # The unit adds --join-only unless it finds the file in /run.
    - name: Start the new servers
      ansible.builtin.shell: |
        set -e
        trap 'rm -f /run/{{ service }}.bootstrap' EXIT
        if {{ bootstraps | lower }}; then echo JOIN= >/run/{{ service }}.bootstrap; fi
        test -L {{ link }} || ln -s {{ program }} {{ link }}
        systemctl enable {{ service }}
        systemctl restart {{ service }}
      when: found.release == '' or bootstraps
      changed_when: true

    - name: Change the members, unless that would have to wait for a server that is down
      ansible.builtin.shell: |
        {{ ctl }} reconfigure {{ etc }}/config.json --dry-run &&
        {{ ctl }} reconfigure {{ etc }}/config.json --yes --timeout {{ patience }}s
      register: change
      when: inventory_hostname == guide
      changed_when: "'No step is needed' not in change.stdout"

    # A server that keeps crashing comes first, since the others may be unable to stop before it works.
    - name: Sort the servers that need a restart
      ansible.builtin.group_by: {key: "restart_{{ 'later' if list.rc == 0 else 'first' }}"}
      when: found.release != '' and (found.release != program or found.is_outdated or restart | default(false) | bool)
      changed_when: false

- name: Restart one server at a time
  hosts: restart_first:restart_later
  serial: 1
  vars:
    is_down: "{{ 'no server runs' in can_stop.stderr }}"
  tasks:
    - name: Wait until the cluster can do without this server
      ansible.builtin.command: "{{ ctl }} can-stop {{ '--allow-diverged' if 'responses' in accept | default('') else '' }}"
      register: can_stop
      until: can_stop.rc == 0 or is_down or 'have diverged' in can_stop.stdout
      retries: "{{ patience | int // 3 }}"
      delay: 1
      failed_when: can_stop.rc != 0 and not is_down
      changed_when: false
      when: groups.servers | map('extract', hostvars, 'voter') | select | length >= 3

    - name: Select the release, and restart the server
      ansible.builtin.shell: ln -sfn {{ program }} {{ link }} && sync /usr/local/bin && systemctl restart {{ service }}
      changed_when: true

    # A server that was down may need the next one in order to form a majority.
    - name: Wait for the server
      ansible.builtin.import_tasks: tasks/ready.yml
      when: can_stop.rc | default(list.rc) == 0

    - name: Give the servers time to compare their responses
      ansible.builtin.pause: {seconds: 16}
      when: found.release != program and inventory_hostname != ansible_play_hosts_all | last

- name: Check the result
  hosts: servers
  tasks:
    - name: Wait for the servers
      ansible.builtin.import_tasks: tasks/ready.yml
      when: not ansible_check_mode

    - name: Take the first scheduled backup
      ansible.builtin.systemd_service: {name: "{{ service }}-backup.service", state: started}
      when: not ansible_check_mode and (found.release == '' or bootstrap | default(false) | bool)

- name: Retire servers
  hosts: retired
  ignore_unreachable: true
  tasks:
    # Ansible can reach this play although the cluster has refused the removal.
    - name: Disable the units, and delete the secrets
      ansible.builtin.shell: |
        set -e
        test -e {{ etc }} || exit 0
        systemctl disable --now {{ service }}.service {{ service }}-backup.timer
        rm -rfv {{ link }} {{ etc }}
      register: retirement
      when: groups.servers | map('extract', hostvars) | map(attribute='change.rc', default=1) | select('==', 0) | length > 0
      changed_when: retirement.stdout != ''
