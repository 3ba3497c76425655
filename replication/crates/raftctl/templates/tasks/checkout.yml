# Without a git remote, there are no colleagues whose changes this run could undo.
- name: Refuse a checkout that differs from the remote's default branch
  ansible.builtin.shell: |
    remotes=$(LC_ALL=C git remote 2>&1)
    case ${remotes:-not found} in *'not a git repository'*) exit 0 ;; *'not found') exit 0 ;; esac
    git fetch --quiet origin HEAD || exit
    differences=$(git diff --name-status FETCH_HEAD -- . && git ls-files --others clients) || exit
    test -z "$differences" || { echo "Pull, commit and push first: $differences" >&2; exit 1; }
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  check_mode: false
  changed_when: false
  tags: checkout
