# Fetches outgoing.backup into the folder backups, under the name in the variable `saved_as`.

# With `become`, `fetch` would pass the file through JSON, which takes minutes for a large state.
- name: Hand the backup to the user who logs in
  ansible.builtin.shell: |
    set -e
    umask 077
    {{ as_service }} cat {{ home }}/outgoing.backup >{{ transfer }}/outgoing.new
    chown "${SUDO_USER:-root}" {{ transfer }}/outgoing.new
    mv {{ transfer }}/outgoing.new {{ transfer }}/outgoing.backup
  changed_when: true

- name: Create the private folder backups, unless it exists
  ansible.builtin.command: mkdir -p -m 700 backups
  delegate_to: localhost
  become: false
  changed_when: false

- name: Fetch the backup
  ansible.builtin.fetch:
    src: "{{ transfer }}/outgoing.backup"
    dest: backups/{{ saved_as }}
    flat: true
  become: false

- name: Delete the copy
  ansible.builtin.file:
    path: "{{ transfer }}/outgoing.backup"
    state: absent

- name: Verify the backup that has arrived
  ansible.builtin.command: raftctl inspect backups/{{ saved_as }}
  delegate_to: localhost
  become: false
  changed_when: false
