# The address of each machine, and the pid of its server. A server can also have `voter: false`, and
# further fields for its `info`, such as `info: {metrics: "10.0.0.1:9090"}`.
servers:
  hosts:
    10.0.0.1: {pid: 1}
    10.0.0.2: {pid: 2}
    10.0.0.3: {pid: 3}

# To remove a server, move its line here. You can delete the line once deploy.yml has run.
retired:
  hosts:

# deploy.yml fills these groups by itself.
restart_first:
restart_later:
