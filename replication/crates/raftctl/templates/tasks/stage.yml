# Copies everything to the machine, but not yet to where a server reads it. install.yml does that.
# With `needs_new_key`, this also creates a key in the staging folder.
- name: Create the group
  ansible.builtin.group:
    name: "{{ service }}"
    system: true

- name: Create the user
  ansible.builtin.user:
    name: "{{ service }}"
    group: "{{ service }}"
    system: true
    home: "{{ home }}"
    create_home: false
    shell: /usr/sbin/nologin

- name: Create the directories
  ansible.builtin.file:
    path: "{{ item.path }}"
    owner: "{{ item.owner }}"
    group: "{{ service }}"
    mode: "{{ item.mode }}"
    state: directory
  loop:
    - {path: "{{ staged }}", owner: root, mode: "0750"}
    - {path: "/opt/{{ service }}", owner: root, mode: "0750"}
    - {path: "{{ transfer }}", owner: root, mode: "0711"}
    - {path: "{{ home }}", owner: "{{ service }}", mode: "0711"}

# A mounted bucket may refuse a new owner. The first backup shows whether the service can write there.
- name: Create the folder for scheduled backups
  ansible.builtin.file:
    path: /var/backups/{{ service }}
    owner: "{{ service }}"
    mode: "0700"
    state: directory
  failed_when: false

# Each release is named after its hash, so no copy replaces a program that runs.
- name: Copy the programs
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: "{{ item.dest }}"
    mode: "0755"
  loop:
    - {src: raftctl, dest: /usr/local/bin/raftctl}
    - {src: "{{ release }}", dest: "{{ program }}"}
    - {src: "{{ service }}-backup", dest: "{{ staged }}/backup"}

- name: Copy the units
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: "{{ staged }}/{{ item }}"
    mode: "0644"
  loop: [server.service, server-backup.service, server-backup.timer]

- name: Copy the certificate, the tokens and other secrets
  ansible.builtin.copy:
    src: clients
    dest: "{{ staged }}/"
    group: "{{ service }}"
    mode: "0640"
    directory_mode: "0750"
  diff: false

- name: Let the release check them
  ansible.builtin.command:
    cmd: sh
    stdin: "{{ lookup('template', 'check-clients.sh.j2') }}"
  changed_when: false

- name: Create a key if the server needs one, and read its public half
  ansible.builtin.shell: |
    set -e
    if {{ needs_new_key | lower }}; then
      cd {{ staged }}
      rm -f public.key
    else
      cd {{ etc }}
    fi
    if [ ! -s public.key ]; then
      rm -f secret.key
      /usr/local/bin/raftctl keygen --out secret.key >public.new
      chown {{ service }} secret.key
      sync secret.key public.new
      mv -v public.new public.key >&2
      sync .
    fi
    cat public.key
  register: key
  changed_when: "'public.new' in key.stderr"
