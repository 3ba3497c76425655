# Lets raftctl compare the inventory with the machines that still take part, and decide about the variable `request`.
# It runs on your machine, because a server could forge the decision.
- name: Plan the run
  ansible.builtin.command:
    cmd: raftctl plan
    stdin: "{{ lookup('template', 'plan.json.j2') }}"
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: planning
  check_mode: false
  failed_when: false
  changed_when: false

# With `run_once`, only one machine would go on to the `rescue` of an enclosing block.
- name: Stop if the plan is refused
  ansible.builtin.fail:
    msg: "{{ planning.stderr or 'Your own machine needs raftctl in its PATH: ' ~ planning.msg }}"
  when: planning.rc != 0

- name: Keep the plan
  ansible.builtin.set_fact:
    "{{ plan_name | default('plan') }}": "{{ planning.stdout | from_json }}" # noqa: var-naming[no-jinja]
  run_once: true # noqa: run-once[task]
