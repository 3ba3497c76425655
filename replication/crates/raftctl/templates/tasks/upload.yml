- name: Upload and verify the given backup
  ansible.builtin.copy:
    src: "{{ base | default(backup) }}"
    dest: "{{ home }}/incoming.backup"
    owner: "{{ service }}"
    mode: "0600"
    validate: /usr/local/bin/raftctl inspect %s
