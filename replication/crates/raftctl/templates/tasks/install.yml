# A running server reloads its secrets, so each file must appear at once. The syncs keep a power cut from bringing a
# revoked token back. The script prints the files that change.
- name: Install the secrets and the units
  ansible.builtin.shell: |
    set -e
    cd {{ staged }}
    install -d -m 750 -g {{ service }} {{ etc }}/clients

    put() {
      if cmp -s "$1" "$2"; then return; fi
      folder=$(dirname "$2")
      cp --preserve=mode,ownership "$1" "$folder/.next"
      sync "$folder/.next"
      mv -v "$folder/.next" "$2"
      sync "$folder"
    }

    for file in clients/*; do
      if [ -e "$file" ]; then put "$file" "../$file"; fi
    done
    for file in ../clients/*; do
      if [ ! -e "${file#../}" ]; then rm -fv "$file"; fi
    done
    sync ../clients

    put backup {{ link }}-backup
    put server.service /etc/systemd/system/{{ service }}.service
    put server-backup.service /etc/systemd/system/{{ service }}-backup.service
    put server-backup.timer /etc/systemd/system/{{ service }}-backup.timer
    systemctl daemon-reload
    systemctl enable --now {{ service }}-backup.timer
  register: installation
  changed_when: installation.stdout != ''
