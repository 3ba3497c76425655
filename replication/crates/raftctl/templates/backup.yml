# Fetches a backup into the folder backups, and links it as backups/latest.backup.
#
#   -e base=FILE       continue this earlier backup, so that the new one lists every command since then
#   --skip-tags ready  back up a server that is stopped, which may lack the latest commands
- name: Look at the machines
  ansible.builtin.import_playbook: survey.yml

- name: Write a backup on each server that is ready, so that a sick machine cannot prevent it
  hosts: servers
  timeout: "{{ patience }}"
  tasks:
    - name: Compare the inventory with the machines
      ansible.builtin.import_tasks: tasks/plan.yml
      vars:
        request: backup

    - name: Require that the server is ready
      ansible.builtin.command: "{{ ctl }} ready"
      timeout: 60
      changed_when: false
      tags: ready

    - name: Upload the base
      ansible.builtin.import_tasks: tasks/upload.yml
      vars:
        upload: "{{ base }}"
      when: base is defined

    - name: Write and verify a backup
      ansible.builtin.command: >-
        {{ ctl }} backup {{ home }}/outgoing.backup --force
        {% if base is defined %} --base {{ transfer }}/incoming.backup {% endif %}
      throttle: 1
      changed_when: true

    - name: Choose the first of them, and name the file
      ansible.builtin.set_fact:
        provider: "{{ ansible_play_hosts | first }}"
        saved_as: "{{ now(utc=true, fmt='%Y%m%dT%H%M%SZ') }}.backup"

    - name: Fetch it
      ansible.builtin.import_tasks: tasks/fetch.yml
      when: inventory_hostname == provider

    - name: Link it as backups/latest.backup
      ansible.builtin.file:
        src: "{{ saved_as }}"
        dest: backups/latest.backup
        state: link
      delegate_to: localhost
      become: false
      when: inventory_hostname == provider
