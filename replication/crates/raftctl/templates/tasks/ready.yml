- name: Wait until the server is ready
  ansible.builtin.command: "{{ ctl }} ready"
  retries: "{{ patience | int // 3 }}"
  delay: 1
  changed_when: false
