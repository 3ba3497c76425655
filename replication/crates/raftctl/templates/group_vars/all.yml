# The executable that the cluster should run, built for the servers.
release: releases/__NAME__-1
# Its options. Any paths in them must begin with `clients/`.
options: __QUOTED_OPTIONS__
client_port: __PORT__
# How many seconds to wait for a server or a copy. A large state needs more.
patience: 600

# Only a program on raft-service can replay a backup, which rehearsals and rollbacks rely on.
raft_service: true
# Options of your own that the program also needs in a replay, such as `--relay localhost:25`.
replay_options: ""

# Set this once the directory has a git remote. The playbooks then run only in a checkout that matches it.
team: false

# The playbooks, the units and the book rely on the rest.
service: __NAME__
etc: /etc/{{ service }}
# New files wait here until the run has passed its checks.
staged: "{{ etc }}/staged"
# The service's user owns this folder, and could put links there. So only that user writes into it, and never root.
home: /var/lib/{{ service }}
# Root owns this folder. Backups pass through it on their way from and to your machine.
transfer: /var/lib/{{ service }}-transfer
link: /usr/local/bin/{{ service }}
program: /opt/{{ service }}/{{ release_file.stat.checksum }}
as_service: /usr/sbin/runuser -u {{ service }} --
raftctl: "{{ as_service }} /usr/local/bin/raftctl"
ctl: "{{ raftctl }} -d {{ home }}/data"

# A server's entry in config.json.
peer_url: "{{ inventory_hostname }}:4001"
voter: "{{ info.voter | default(true) }}"
default_info:
  clients: "{{ inventory_hostname }}:{{ client_port }}"
  folder: "{{ home }}/data"
server_info: "{{ default_info | combine(info | default({}), {'voter': voter}) }}"
