# The answer may be forged, so no task uses it. It goes to `raftctl plan` on your machine, in tasks/plan.yml.
- name: Describe the machine # noqa: risky-shell-pipe
  ansible.builtin.shell:
    cmd: |
      answer() { if test "$@"; then echo true; else echo false; fi; }
      earlier_releases() {
        for file in /opt/{{ service }}/*; do
          if [ {{ link }} -nt "$file" ]; then basename "$file"; fi
        done
      }
      cat <<END
      {
        "release": "$(readlink {{ link }} | xargs -r basename)",
        "earlier_releases": "$(earlier_releases | xargs)",
        "key": "$(cat {{ etc }}/public.key)",
        "has_identity": $(answer -e {{ home }}/data/identity),
        "is_held": $(answer -e {{ home }}/data/hold),
        "is_started": $(answer -n "$(systemctl is-active {{ service }} | grep ^activ)"),
        "server": $({{ ctl }} survey --config {{ etc }}/config.json || echo null)
      }
      END
  register: survey
  # The others wait for a machine that hangs here, even with a revocation.
  timeout: 60
  check_mode: false
  changed_when: false
