# This is a single task, so that an interruption leaves the server either in the old cluster or in the new one.
# `raftctl` refuses if the server has run since its log was saved, for example after a colleague's restore.
- name: Set the data aside, and select the new key, configuration and release
  ansible.builtin.shell:
    cmd: |
      set -e
      {{ ctl }} set-aside {{ '--replacement -' if choice.best and log.stdout else '--accept-loss' }}
      rm -f {{ etc }}/public.key
      mv {{ staged }}/config.json {{ staged }}/secret.key {{ staged }}/public.key {{ etc }}
      ln -sfn {{ program }} {{ link }}
      if {{ (inventory_hostname == origin) | lower }}; then {{ as_service }} mv -T {{ home }}/restored {{ home }}/data; fi
      sync /usr/local/bin {{ etc }} {{ home }}
    stdin: "{{ hostvars[choice.best].log.stdout if choice.best else '' }}"
  changed_when: true
