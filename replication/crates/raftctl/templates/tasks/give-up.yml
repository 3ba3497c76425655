# Fails with the variable `reason`, and shows the journal of the machine `suspect`.
- name: Read the journal
  ansible.builtin.command: journalctl --unit {{ service }} --lines 30 --no-pager
  delegate_to: "{{ suspect }}"
  register: journal
  changed_when: false

- name: Give up
  ansible.builtin.fail:
    msg: |
      {{ reason }}

      The journal of {{ suspect }} ends with:
      {{ journal.stdout }}
