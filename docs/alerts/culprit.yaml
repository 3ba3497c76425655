# One faulty server affects the metrics of all others. These rules compare them, and name the server or the link that causes
# the trouble. The numbers in the comments are the rows of the table in docs/monitoring.md.
groups:
  - name: raft-cluster-culprit
    rules:
      # The pid of each server. It stays known for a while after the server has stopped answering.
      - record: raft_cluster:server
        expr: max by (job, instance, pid) (last_over_time(raft_cluster_server_info[1m]))
      # The servers that answer scrapes, that hear a peer, and that a peer hears. Then the pairs where `pid` does not hear `peer`.
      - record: raft_cluster:answering
        expr: max by (job, pid) (raft_cluster_server_info)
      - record: raft_cluster:hearing
        expr: max by (job, pid) (raft_cluster_peer_state{state=~"up|one-way|left"} * on (job, instance) group_left (pid) raft_cluster:server) == 1
      - record: raft_cluster:heard
        expr: max by (job, pid) (label_replace(raft_cluster_peer_state{state=~"up|one-way"}, "pid", "$1", "peer", "(.*)")) == 1
      - record: raft_cluster:unheard
        expr: max by (job, pid, peer) (raft_cluster_peer_state{state=~"awaited|down|left"} * on (job, instance) group_left (pid) raft_cluster:server) == 1
      # The servers that neither answer nor are heard, and why connections to them fail.
      - record: raft_cluster:gone
        expr: max by (job, pid) (label_replace(max by (job, peer) (raft_cluster:unheard), "pid", "$1", "peer", "(.*)")) unless raft_cluster:answering unless raft_cluster:heard
      - record: raft_cluster:failing
        expr: sum by (job, pid, cause) (label_replace(increase(raft_cluster_peer_connection_failures_total[1m]), "pid", "$1", "peer", "(.*)")) > 0
      # 1 to 3: the others do not find the server, or reject it.
      - record: raft_cluster:culprit
        labels: {fault: name unknown}
        expr: max by (job, pid) (raft_cluster:failing{cause="name"})
      - record: raft_cluster:culprit
        labels: {fault: other cluster}
        expr: sum by (job, pid) (increase(raft_cluster_rejected_total{reason="other_cluster"}[1m]) * on (job, instance) group_left (pid) raft_cluster:server) > 0 unless raft_cluster:hearing
      - record: raft_cluster:culprit
        labels: {fault: other key}
        expr: sum by (job, pid) (increase(raft_cluster_rejected_total{reason=~"unlisted_key|wrong_server_key|other_security"}[1m]) * on (job, instance) group_left (pid) raft_cluster:server) > 0 unless raft_cluster:hearing
      # 4 to 7: the server does not run, or not enough.
      - record: raft_cluster:culprit
        labels: {fault: starved}
        expr: max by (job, pid) ((rate(raft_cluster_paused_seconds_total[1m]) > 0.2 and changes(raft_cluster_paused_seconds_total[1m]) > 1) * on (job, instance) group_left (pid) raft_cluster:server)
      - record: raft_cluster:culprit
        labels: {fault: port taken}
        expr: raft_cluster:gone and on (job, pid) raft_cluster:failing{cause="handshake"} unless on (job, pid) raft_cluster:culprit{fault=~"name unknown|starved"}
      - record: raft_cluster:culprit
        labels: {fault: not running}
        expr: raft_cluster:gone and on (job, pid) raft_cluster:failing{cause="refused"} unless on (job, pid) raft_cluster:culprit{fault=~"name unknown|starved|port taken"}
      - record: raft_cluster:culprit
        labels: {fault: stopped}
        expr: raft_cluster:gone unless on (job, pid) raft_cluster:culprit{fault=~"name unknown|starved|port taken|not running"}
      # Servers that are in a graceful stop, or were within the last minute. Only the peers that hear such a server count, because
      # the others keep reporting its drain even after its restart.
      - record: raft_cluster:draining
        expr: max by (job, pid) (label_replace(max_over_time(raft_cluster_peer_draining[1m]) == 1 and on (job, instance, peer) max_over_time(raft_cluster_peer_state{state=~"up|one-way"}[1m]) == 1, "pid", "$1", "peer", "(.*)"))
      # Servers that may have stopped reading because of a stop: the one that drains, and meanwhile each one that waits to send.
      # In a pipeline, the wait spreads to all earlier stages.
      - record: raft_cluster:held_by_stop
        expr: raft_cluster:draining or (max by (job, pid) (rate(raft_cluster_peer_blocked_seconds_total[1m]) * on (job, instance) group_left (pid) raft_cluster:server) > 0.5 and on (job) raft_cluster:draining)
      # 8: the server runs, but its application is too slow.
      - record: raft_cluster:culprit
        labels: {fault: slow reader}
        expr: max by (job, pid) (rate(raft_cluster_inbox_blocked_seconds_total[1m]) * on (job, instance) group_left (pid) raft_cluster:server) > 0.5 unless raft_cluster:held_by_stop
      # Servers that did not run for a part of the time. They may not be starved, but they delay others.
      - record: raft_cluster:hindered
        expr: max by (job, pid) (rate(raft_cluster_paused_seconds_total[2m]) * on (job, instance) group_left (pid) raft_cluster:server) > 0.05
      # Peers that have a fault of their own, or are held by a stop. This explains the trouble that others have with them.
      - record: raft_cluster:explained
        expr: max by (job, peer) (label_replace(raft_cluster:culprit{fault=~"name unknown|other cluster|other key|slow reader"} or raft_cluster:hindered or raft_cluster:held_by_stop, "peer", "$1", "pid", "(.*)"))
      # 9 to 11: both servers are healthy, but the connection between them is not.
      - record: raft_cluster:culprit
        labels: {fault: link cut}
        expr: raft_cluster:unheard and on (job, pid) raft_cluster:hearing and on (job, peer) label_replace(raft_cluster:answering and raft_cluster:heard, "peer", "$1", "pid", "(.*)") unless on (job, peer) raft_cluster:explained unless on (job, pid) (raft_cluster:culprit{fault="name unknown"} or raft_cluster:hindered)
      # After a restart or a suspension, messages are resent too, but only once or twice.
      - record: raft_cluster:culprit
        labels: {fault: lossy link}
        expr: max by (job, pid, peer) ((changes(raft_cluster_peer_resent_messages_total[2m]) > 3 and on (job, instance, peer) raft_cluster_peer_state{state="up"} == 1) * on (job, instance) group_left (pid) raft_cluster:server) unless on (job, peer) raft_cluster:explained unless on (job, pid) (raft_cluster:culprit{fault="name unknown"} or raft_cluster:hindered)
      - record: raft_cluster:culprit
        labels: {fault: window full}
        expr: max by (job, pid, peer) ((rate(raft_cluster_peer_blocked_seconds_total[1m]) > 0.5 or on (job, instance, peer) increase(raft_cluster_peer_returned_messages_total{reason="window_full"}[1m]) > 0) * on (job, instance) group_left (pid) raft_cluster:server) unless on (job, peer) raft_cluster:explained unless on (job, pid) (raft_cluster:culprit{fault="name unknown"} or raft_cluster:hindered) unless on (job, pid, peer) raft_cluster:culprit{fault="lossy link"}
      - alert: RaftClusterCulprit
        expr: raft_cluster:culprit
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Server {{ $labels.pid }}{{ if $labels.peer }} with its peer {{ $labels.peer }}{{ end }}: {{ $labels.fault }}."
          description: "The table in docs/monitoring.md says what to do."
