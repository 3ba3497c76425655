# Turns the backup `source` into the first data directory of the new cluster, beside the old one, which stays intact.
# `applied.program` is the release of the server that wrote it, and `applied.prevailing_program` that of most servers.
- name: Let the release that ran turn the commands into a snapshot. If it cannot, pass -e replay=true
  ansible.builtin.command: >-
    {{ raftctl }} compact {{ source }} {{ source }} --force --allow-replay
    --program /opt/{{ service }}/{{ applied.prevailing_program }} -- {{ replay_options }}
  when:
    - raft_service | bool
    - backup is undefined and before is undefined and not replays
    - applied.program != release_file.stat.checksum or applied.prevailing_program != release_file.stat.checksum
  changed_when: true

- name: Prove that the release can load and apply the backup
  ansible.builtin.command: >-
    {{ as_service }} {{ program }} {{ replay_options }} --local 1 --from {{ source }} --replay-report /dev/null
    {% if before is defined %} --before {{ before | quote }} {% endif %}
  when: raft_service | bool and not drops_state
  changed_when: false

- name: Restore the backup beside the data directory
  ansible.builtin.shell: >-
    {{ as_service }} rm -rf {{ home }}/restored &&
    {{ raftctl }} -d {{ home }}/restored restore {{ source }} --json
    --config {{ staged }}/config.json --pid {{ pid }} --program {{ program }}
    {% if replays %} --allow-replay {% endif %}
    {% if before is defined %} --before {{ before | quote }} --yes {% endif %}
    {% if backup is defined and inventory_hostname in plan.serving %} --replaces {{ home }}/outgoing.backup {% endif %}
    {{ restore_options | default('') }}
  register: conversion
  changed_when: true
