# The unit refuses to start beside this file, so not even a reboot brings the old cluster back.
- name: Stop the server, and keep it stopped
  ansible.builtin.shell: |
    set -e
    if [ -d {{ home }}/data ]; then
      {{ as_service }} touch {{ home }}/data/hold
      {{ as_service }} sync {{ home }}/data
    fi
    if [ -e /etc/systemd/system/{{ service }}.service ]; then systemctl stop {{ service }}; fi
  changed_when: true
