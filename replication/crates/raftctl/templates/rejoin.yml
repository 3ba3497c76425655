# Removes a server from the cluster, sets its data aside, and adds it again with a new key.
#
#   -e server=HOST   its name in inventory.yml. Several names, with commas, must be a minority
- name: Deploy, and empty these servers once all checks have passed
  ansible.builtin.import_playbook: deploy.yml
  vars:
    rejoining: "{{ server | default('') | string | split(',') | select }}"
