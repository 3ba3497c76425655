# Makes the cluster match this directory. After an interruption, run it again.
#
#   -e bootstrap=true    start a new, empty cluster
#   -e restart=true      restart each server, although nothing requires it
#   -e accept=NAME,...   accept these differences in the rehearsal of an upgrade
#   -e downgrade=true    roll out an earlier release that gives the same results
#   --skip-tags prepare  install a fix without a rehearsal and snapshots, because these cannot succeed
#
# The variable `plan` comes from raftctl:
#
#   guide            the machine that changes the members, or none if no server has a leader
#   serving          the machines whose servers have a leader
#   new              the machines whose servers start for the first time
#   other_release    the machines that have another release than this directory
#   replaced         the machines whose servers are removed, and added again with another key
#   listed_keys      the keys that the cluster lists for each machine
#   bootstraps, upgrades, changes_members
- name: Look at the machines
  ansible.builtin.import_playbook: survey.yml

- name: Check the request
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Check the working directory
      ansible.builtin.import_tasks: tasks/directory.yml

    # A fact named `request` would override the request of the next playbook in the same command.
    - name: Describe the request
      ansible.builtin.set_fact:
        deploy_request:
          release: "{{ release_file.stat.checksum }}"
          bootstrap: "{{ bootstrap | default(false) | bool }}"
          downgrade: "{{ downgrade | default(false) | bool }}"
          prepare: "{{ 'prepare' not in ansible_skip_tags }}"
          rejoining: "{{ rejoining | default(none) }}"

    - name: Compare the inventory with the machines
      ansible.builtin.import_tasks: tasks/plan.yml
      vars:
        request:
          deploy: "{{ deploy_request }}"

    - name: Note whether any check remains that needs the files on the machines
      ansible.builtin.set_fact:
        has_further_checks: "{{ plan.upgrades or plan.changes_members }}"

# A machine that fails here takes no part in later plays, and the run ends with an error.
- name: Copy the files # noqa: run-once[play]
  hosts: servers
  # A machine that hangs must not keep a revocation from the others.
  strategy: free
  timeout: "{{ patience }}"
  tasks:
    - name: Stage the files
      ansible.builtin.import_tasks: tasks/stage.yml
      vars:
        needs_new_key: "{{ inventory_hostname in rejoining | default([]) }}"

    - name: Install them at once
      ansible.builtin.import_tasks: tasks/install.yml
      when: not has_further_checks

- name: Finish the checks, start the servers, and change the members
  hosts: servers
  any_errors_fatal: true
  vars:
    listed_keys: "{{ plan.listed_keys }}"
  tasks:
    - name: End a run with --check, because the remaining steps depend on the files
      ansible.builtin.meta: end_play
      when: ansible_check_mode

    - name: Plan again, without the machines that have failed
      ansible.builtin.import_tasks: tasks/plan.yml
      vars:
        request:
          deploy: "{{ deploy_request }}"

    - name: Try the change of the members
      when: plan.changes_members and inventory_hostname == plan.guide
      block:
        - name: Write the members that the cluster can count on
          ansible.builtin.template:
            src: config.json.j2
            dest: "{{ staged }}/config.json"
            mode: "0644"
          vars:
            left_out: "{{ plan.replaced }}"
          changed_when: false

        - name: Refuse a change that would have to wait for a server that is down
          ansible.builtin.command: "{{ ctl }} reconfigure {{ staged }}/config.json --dry-run"
          changed_when: false

    # Once any server has the release, snapshots could save its damage. So new servers get it only afterwards.
    - name: Prepare an upgrade, unless its rollout has begun
      ansible.builtin.import_tasks: tasks/prepare.yml
      when: plan.upgrades and inventory_hostname in plan.other_release
      tags: prepare

    - name: Install the files, now that all checks have passed
      ansible.builtin.import_tasks: tasks/install.yml
      when: has_further_checks

    - name: Notice a commit that was pushed meanwhile, since this run may have put older tokens back
      ansible.builtin.import_tasks: tasks/checkout.yml

    - name: Remove a server that rejoins or has lost its key, and revoke that key
      ansible.builtin.shell: |
        set -e
        {{ ctl }} member remove {{ item }} --dry-run
        {{ ctl }} member remove {{ item }}
      loop: "{{ plan.replaced | map('extract', hostvars, 'pid') }}"
      when: inventory_hostname == plan.guide
      changed_when: true

    - name: Stop a server that rejoins, set its data aside, and give it the new key
      ansible.builtin.shell: |
        set -e
        systemctl stop {{ service }}
        rm -f {{ link }} {{ etc }}/public.key
        {{ ctl }} set-aside --accept-loss
        mv {{ staged }}/secret.key {{ staged }}/public.key {{ etc }}
        sync {{ etc }}
      when: inventory_hostname in rejoining | default([])
      changed_when: true

    # Without a leader, the keys of absent machines are unknown, so an existing file stays.
    - name: Write the configuration
      ansible.builtin.template:
        src: config.json.j2
        dest: "{{ etc }}/config.json"
        mode: "0644"
        force: "{{ plan.guide is not none or groups.servers is subset(ansible_play_hosts) }}"
        validate: env -C {{ etc }} {{ program }} {{ options }} --check-files --pid {{ pid }} --config %s --secret-key secret.key

    - name: Start the servers that are stopped
      ansible.builtin.systemd_service:
        name: "{{ service }}"
        enabled: true
        state: started
      when: inventory_hostname not in plan.serving + plan.new

    # The unit adds --join-only unless it finds the file in /run.
    - name: Start the new servers
      ansible.builtin.shell: |
        set -e
        trap 'rm -f /run/{{ service }}.bootstrap' EXIT
        if {{ plan.bootstraps | lower }}; then echo JOIN= >/run/{{ service }}.bootstrap; fi
        test -L {{ link }} || ln -s {{ program }} {{ link }}
        systemctl enable {{ service }}
        systemctl restart {{ service }}
      when: inventory_hostname in plan.new
      changed_when: true

    - name: Change the members
      ansible.builtin.shell: |
        set -e
        {{ ctl }} reconfigure {{ etc }}/config.json --dry-run
        {{ ctl }} reconfigure {{ etc }}/config.json --yes --timeout {{ patience }}s
      register: change
      when: inventory_hostname == plan.guide
      changed_when: "'No step is needed' not in change.stdout"

    # systemd creates the folder in /run when it starts the server.
    - name: Find the files that have changed since the server's start
      ansible.builtin.command: find {{ link }} /etc/systemd/system/{{ service }}.service {{ etc }}/clients/environment -newer /run/{{ service }}
      register: edits
      failed_when: false
      changed_when: false

    # A server that keeps crashing comes first, since the others may be unable to stop before it works.
    - name: Sort the servers that need a restart
      ansible.builtin.group_by:
        key: restart_{{ 'later' if inventory_hostname in plan.serving else 'first' }}
      vars:
        is_requested: "{{ restart | default(false) | bool and inventory_hostname not in plan.new }}"
      when: inventory_hostname in plan.other_release or edits.stdout != '' or is_requested
      changed_when: false

- name: Restart one server at a time
  hosts: restart_first:restart_later
  serial: 1
  vars:
    voters: "{{ groups.servers | map('extract', hostvars, 'voter') | select }}"
  tasks:
    - name: Wait until the cluster can do without this server
      ansible.builtin.shell: |
        deadline=$(($(date +%s) + {{ patience }}))
        until answer=$({{ ctl }} can-stop {{ '--allow-diverged' if 'responses' in accept | default('') else '' }} 2>&1); do
          case $answer in
            *'no server runs'*) echo down; exit 0 ;;
            *'have diverged'*) echo "$answer"; exit 1 ;;
          esac
          if [ "$(date +%s)" -ge $deadline ]; then echo "$answer"; exit 1; fi
          sleep 1
        done
      register: can_stop
      when: voters | length >= 3
      failed_when: false
      changed_when: false

    # The likely cause is the server that was restarted last.
    - name: Give up if the cluster needs this server
      ansible.builtin.include_tasks: tasks/give-up.yml
      vars:
        reason: "The rollout ends, because {{ inventory_hostname }} cannot stop: {{ can_stop.stdout }}"
        restarted: "{{ ansible_play_hosts_all[: ansible_play_hosts_all.index(inventory_hostname)] }}"
        suspect: "{{ restarted | last if restarted else inventory_hostname }}"
      when: can_stop is not skipped and can_stop.rc != 0

    - name: Select the release, and restart the server
      ansible.builtin.shell: |
        set -e
        ln -sfn {{ program }} {{ link }}
        sync /usr/local/bin
        systemctl restart {{ service }}
      register: selection
      failed_when: false
      changed_when: true

    - name: Give up if systemd cannot start it
      ansible.builtin.include_tasks: tasks/give-up.yml
      vars:
        reason: "The rollout ends, because {{ inventory_hostname }} cannot restart: {{ selection.stderr }}"
        suspect: "{{ inventory_hostname }}"
      when: selection.rc != 0

    # A server that was down may need the next one in order to form a majority.
    - name: Wait for the server, unless it was down
      ansible.builtin.import_tasks: tasks/ready.yml
      when: inventory_hostname in plan.serving if can_stop is skipped else can_stop.stdout != 'down'

    - name: Give the servers time to compare their responses
      ansible.builtin.pause:
        seconds: 16
      when: inventory_hostname in plan.other_release and inventory_hostname != ansible_play_hosts_all | last

- name: Check the result
  hosts: servers
  tasks:
    - name: Wait for the servers
      ansible.builtin.import_tasks: tasks/ready.yml
      when: not ansible_check_mode

    - name: Take the first scheduled backup
      ansible.builtin.systemd_service:
        name: "{{ service }}-backup.service"
        state: started
      when:
        - not ansible_check_mode
        - inventory_hostname in plan.new or bootstrap | default(false) | bool

    - name: Compare the members with the inventory, if the cluster had no leader when the run began
      when: not ansible_check_mode and plan.guide is none and not plan.bootstraps
      block:
        - name: Look at the machine again
          ansible.builtin.import_tasks: tasks/describe.yml

        - name: Plan the next run
          ansible.builtin.import_tasks: tasks/plan.yml
          vars:
            request:
              deploy: "{{ deploy_request }}"
            plan_name: next_plan

        - name: Report that the members are unchanged
          ansible.builtin.fail:
            msg: The cluster serves again, but it had no leader that could change its members. Run deploy.yml once more.
          when: next_plan.changes_members or groups.retired | default([]) | length > 0

- name: Retire servers
  hosts: retired
  ignore_unreachable: true
  vars:
    statuses_of_change: "{{ groups.servers | map('extract', hostvars) | map(attribute='change.rc', default=1) }}"
  tasks:
    - name: Disable the units, and delete the secrets
      ansible.builtin.shell: |
        set -e
        test -e {{ etc }} || exit 0
        unit=/etc/systemd/system/{{ service }}.service
        if [ -e $unit ]; then
          if ! grep -q -e '--pid {{ pid }} ' $unit; then
            echo 'This machine has another server than {{ pid }}. Correct its line under `retired`.' >&2
            exit 1
          fi
          systemctl disable --now {{ service }}.service {{ service }}-backup.timer
        fi
        rm -rfv {{ link }} {{ etc }}
      register: retirement
      # Ansible can reach this play although the cluster has refused the removal.
      when: 0 in statuses_of_change
      changed_when: retirement.stdout != ''
