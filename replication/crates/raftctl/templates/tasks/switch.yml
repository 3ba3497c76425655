# `raftctl` refuses if the server has run since its log was saved, for example after a colleague's restore.
- name: Set the data aside, and select the release
  ansible.builtin.shell: |
    set -e
    {{ ctl }} set-aside {{ '--replacement -' if best and log.stdout else '--accept-loss' }}
    ln -sfn {{ program }} {{ link }}
    if {{ (inventory_hostname == origin) | lower }}; then {{ as_service }} mv -T {{ home }}/restored {{ home }}/data; fi
    sync /usr/local/bin {{ home }}
  args: {stdin: "{{ hostvars[best].log.stdout if best else '' }}"}
  changed_when: true
