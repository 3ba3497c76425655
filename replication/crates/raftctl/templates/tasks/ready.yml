- name: Wait until the server is ready
  ansible.builtin.shell: |
    deadline=$(($(date +%s) + {{ patience }}))
    until {{ ctl }} ready; do
      if [ "$(date +%s)" -ge $deadline ]; then exit 1; fi
      sleep 1
    done 2>&1
  register: readiness
  failed_when: false
  changed_when: false

- name: Give up on a server that is not ready
  ansible.builtin.include_tasks: give-up.yml
  vars:
    reason: "{{ inventory_hostname }} is not ready after {{ patience }} s: {{ readiness.stdout_lines | last }}"
    suspect: "{{ inventory_hostname }}"
  when: readiness.rc != 0
