# With `become`, `fetch` would pass the file through JSON, which takes minutes for a large state.
- name: Hand the backup to the user who logs in
  ansible.builtin.shell: chown --no-dereference "${SUDO_USER:-root}" {{ home }}/outgoing.backup
  changed_when: true

- name: Create the private folder backups, and name the file
  ansible.builtin.shell: mkdir -p -m 700 backups && date -u +%Y%m%dT%H%M%SZ.backup
  delegate_to: localhost
  become: false
  register: fetched
  changed_when: false

- name: Fetch the backup
  ansible.builtin.fetch: {src: "{{ home }}/outgoing.backup", dest: "backups/{{ fetched.stdout }}", flat: true}
  become: false

- name: Link it as backups/latest.backup
  ansible.builtin.file: {src: "{{ fetched.stdout }}", dest: "backups/latest.backup", state: link}
  delegate_to: localhost
  become: false
