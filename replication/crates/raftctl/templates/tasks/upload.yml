- name: Upload and verify the given backup
  ansible.builtin.copy:
    src: "{{ upload }}"
    dest: "{{ transfer }}/incoming.backup"
    group: "{{ service }}"
    mode: "0640"
    validate: /usr/local/bin/raftctl inspect %s
  diff: false
