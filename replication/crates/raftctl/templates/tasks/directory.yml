# Checks the working directory on your machine.
- name: Check the checkout
  ansible.builtin.import_tasks: checkout.yml

- name: Look for dot files and folders in clients
  ansible.builtin.command: find -L clients -mindepth 1 -maxdepth 1 ( -name '.*' -o ! -type f )
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: unusual_files
  check_mode: false
  changed_when: false

# `ansible-vault encrypt clients/*` would leave them unencrypted.
- name: Refuse dot files and folders
  ansible.builtin.fail:
    msg: The folder clients may contain only plain files without a leading dot. Rename or remove {{ unusual_files.stdout_lines | join(', ') }}
  run_once: true # noqa: run-once[task]
  when: unusual_files.stdout != ''

# A restore would otherwise stop the old cluster, and then find that no server of the new one can listen.
- name: Refuse a port at which the server cannot listen
  ansible.builtin.fail:
    msg: Correct the client_port {{ client_port }}. Only root can listen below 1024, and the servers use 4001 among themselves.
  when: client_port | int < 1024 or client_port | int == 4001

- name: Refuse an address at which the server cannot serve
  ansible.builtin.fail:
    msg: "{{ address_problems.stdout }}"
  when: address_problems.stdout != ''

- name: Compute the hash of the release
  ansible.builtin.stat:
    path: "{{ release }}"
    follow: true
    checksum_algorithm: sha256
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: release_file

- name: Require that the release exists
  ansible.builtin.fail:
    msg: The release {{ release }} is not a readable file. Copy your program there, or correct `release` in group_vars/all.yml.
  run_once: true # noqa: run-once[task]
  when: release_file.stat.checksum is undefined
