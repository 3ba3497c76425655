# The old cluster is still intact if either of these tasks fails.
- name: Restore the backup beside the data directory
  ansible.builtin.shell: |
    set -e
    install -m 644 /dev/stdin {{ etc }}/staged/config.json
    {{ as_service }} rm -rf {{ home }}/restored
    {{ raftctl }} -d {{ home }}/restored restore {{ source }} --config {{ etc }}/staged/config.json --pid {{ pid }} \
      --program {{ program }} {{ '--allow-replay' if replays else '' }} {{ cut ~ ' --yes' if cut else '' }} {{ extra }}
  args: {stdin: "{{ lookup('template', 'config.json.j2') }}"}
  changed_when: true

- name: Prove that the release can load and apply the backup
  ansible.builtin.command: "{{ as_service }} {{ program }} {{ replay_options }} --local 1 --from {{ source }} {{ cut }} --replay-report /dev/null"
  when: raft_service | bool and '--without-state' not in extra
  changed_when: false
