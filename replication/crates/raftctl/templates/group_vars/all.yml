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

# The playbooks, the units and the book rely on the rest.
service: __NAME__
voter: "{{ info.voter | default(true) }}"
etc: /etc/{{ service }}
home: /var/lib/{{ service }}
link: /usr/local/bin/{{ service }}
program: /opt/{{ service }}/{{ release_file.stat.checksum }}
as_service: /usr/sbin/runuser -u {{ service }} --
raftctl: "{{ as_service }} /usr/local/bin/raftctl"
ctl: "{{ raftctl }} -d {{ home }}/data"
found: "{{ look.stdout | from_yaml }}"
