# An outdated copy of this directory could undo a colleague's change, such as the revocation of a token.
- name: Compare the checkout with the remote's default branch # noqa: risky-shell-pipe
  ansible.builtin.shell:
    cmd: |
      refuse() { echo "$1" >&2; exit 1; }
      if ! {{ team | bool | lower }}; then
        remotes=$(LC_ALL=C git remote 2>&1)
        case ${remotes:-not found} in *'not a git repository'* | *'not found') exit 0 ;; esac
        refuse "Set 'team: true' in group_vars/all.yml, commit and push, because git reports a remote: $remotes"
      fi
      git fetch --quiet origin HEAD || refuse "A team must run the playbooks in a git clone that can reach its remote, and not in an export."
      differences=$(git diff --name-status FETCH_HEAD -- . && git ls-files --others clients) || exit
      test -z "$differences" || refuse "Pull, commit and push first: $differences"
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: checkout
  check_mode: false
  failed_when: false
  changed_when: false
  tags: checkout

- name: Refuse a checkout that may be outdated
  ansible.builtin.fail:
    msg: "{{ checkout.stderr }}"
  run_once: true # noqa: run-once[task]
  when: checkout.rc != 0
  tags: checkout
