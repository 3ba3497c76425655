- name: Start the servers that are stopped, still with the old release
  ansible.builtin.systemd_service:
    name: "{{ service }}"
    state: started
  when: inventory_hostname not in plan.serving

- name: Wait for the servers
  ansible.builtin.import_tasks: ready.yml

# The latest scheduled backup leads to the commands before the server's snapshot, if its history reaches that far.
- name: Rehearse the release. To accept the differences that this names, pass -e accept=NAME,...
  ansible.builtin.shell: |
    set -e
    file={{ home }}/rehearsal.backup
    trap '{{ as_service }} rm -f $file' EXIT
    for base in /var/backups/{{ service }}/{{ service }}.*.backup; do :; done
    {{ ctl }} backup $file --force --base "$base" >&2 || {{ ctl }} backup $file --force >&2
    nice {{ raftctl }} rehearse $file --old {{ link }} --new {{ program }} \
      {% for name in accepted %} --accept {{ name | quote }} {% endfor %} -- {{ replay_options }}
  vars:
    accepted: "{{ accept | default('') | split(',') | select }}"
  when: raft_service | bool and inventory_hostname == plan.other_release | last
  changed_when: false
  tags: rehearsal

- name: Take a snapshot, so that the release starts from the results of the old one, and keep a backup
  ansible.builtin.shell: |
    set -e
    {{ ctl }} snapshot --timeout {{ patience }}s
    {{ ctl }} backup {{ home }}/before-upgrade.backup --force
  throttle: 1
  changed_when: true
