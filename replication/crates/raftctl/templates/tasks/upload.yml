- name: Look at the given backup
  ansible.builtin.stat:
    path: "{{ upload }}"
    follow: true
    get_checksum: false
  delegate_to: localhost
  become: false
  register: upload_file

# Ansible would copy a whole folder, which would then be in the way of each later upload.
- name: Require that it is a file
  ansible.builtin.fail:
    msg: "'{{ upload }}' is not a file. Name a backup, such as backups/latest.backup."
  when: not upload_file.stat.isreg | default(false)

- name: Upload and verify the given backup
  ansible.builtin.copy:
    src: "{{ upload }}"
    dest: "{{ transfer }}/incoming.backup"
    group: "{{ service }}"
    mode: "0640"
    validate: /usr/local/bin/raftctl inspect %s
  diff: false
