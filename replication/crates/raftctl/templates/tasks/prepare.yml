- name: Require that all machines take part, and that they run the same release
  ansible.builtin.assert:
    that: groups.servers is subset(ansible_play_hosts) and running_releases | length == 1
    fail_msg: An upgrade needs all machines, without --limit. Repair or retire dead ones, and complete or roll back the previous upgrade.
    quiet: true

- name: Wait for the servers
  ansible.builtin.import_tasks: ready.yml

# The latest scheduled backup leads to the commands before the server's snapshot, if its history reaches that far.
- name: Rehearse the release. To accept the differences that this names, pass -e accept=NAME,...
  ansible.builtin.shell: |
    set -e
    file={{ home }}/rehearsal.backup
    trap 'rm -f $file' EXIT
    for base in /var/backups/{{ service }}/{{ service }}.*.backup; do :; done
    {{ ctl }} backup $file --force --base "$base" >&2 || {{ ctl }} backup $file --force >&2
    nice {{ raftctl }} rehearse $file --old {{ link }} --new {{ program }} \
      {% for name in accept | default('') | split(',') | select %} --accept {{ name | quote }} {% endfor %} -- {{ replay_options }}
  when: raft_service | bool and pid == (machines | selectattr('found.release') | last).pid
  changed_when: false
  tags: rehearsal

- name: Take a snapshot, so that the release starts from the results of the old one, and keep a backup
  ansible.builtin.shell: |
    {{ ctl }} snapshot --timeout {{ patience }}s &&
    {{ ctl }} backup {{ home }}/before-upgrade.backup --force
  throttle: 1
  changed_when: true
