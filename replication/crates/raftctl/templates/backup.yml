# Fetches a backup into the folder backups, and links it as backups/latest.backup.
#
#   -e base=FILE       continue this earlier backup, so that the new one lists every command since then
#   --skip-tags ready  back up a server that is stopped, which may lack the latest commands
- name: Write a backup on each server that is ready, so that a sick machine cannot prevent it
  hosts: servers
  timeout: "{{ patience }}"
  tasks:
    - name: Require that the server is ready
      ansible.builtin.command: "{{ ctl }} ready"
      timeout: 60
      changed_when: false
      tags: ready

    - name: Upload the base
      ansible.builtin.import_tasks: tasks/upload.yml
      when: base is defined

    - name: Write and verify a backup
      ansible.builtin.command: "{{ ctl }} backup {{ home }}/outgoing.backup --force {{ '--base ' ~ home ~ '/incoming.backup' if base is defined else '' }}"
      throttle: 1
      changed_when: true

    - name: Fetch the first of them
      ansible.builtin.import_tasks: tasks/fetch.yml
      when: inventory_hostname == ansible_play_hosts | first
