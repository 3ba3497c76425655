# Alerts for the trouble that a server has with its peers.
#
# An application that sends with `Envelope::or_return` expects some messages back. In that case, keep only the reasons
# `too_large` and `removed` in the rule RaftClusterReturned.
groups:
  - name: raft-cluster
    rules:
      - alert: RaftClusterPeerDown
        expr: raft_cluster_peer_state{state="down"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Peer {{ $labels.peer }} of {{ $labels.instance }} is down."
          description: "Its process has ended, or the network is cut. Once its window is full, messages to it are returned to their senders."
      - alert: RaftClusterPeerNeverHeard
        expr: raft_cluster_peer_state{state="awaited"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Peer {{ $labels.peer }} of {{ $labels.instance }} was never heard."
          description: "It does not run, its url is wrong, or its frames are rejected. See the connection failures and the rejections."
      - alert: RaftClusterPeerOneWay
        expr: raft_cluster_peer_state{state="one-way"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Peer {{ $labels.peer }} does not hear {{ $labels.instance }}."
          description: "The network is cut in this direction: check firewalls and routes, the url, and whether the peer lists the key."
      - alert: RaftClusterPeerStalled
        expr: rate(raft_cluster_peer_blocked_seconds_total[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Peer {{ $labels.peer }} blocks outboxes of {{ $labels.instance }} most of the time."
          description: "Its application reads the inbox too slowly, or the network is too slow for the traffic."
      - alert: RaftClusterPeerUnacknowledged
        expr: raft_cluster_peer_oldest_unacknowledged_seconds > 30 and on (instance, job, peer) raft_cluster_peer_state{state="up"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Peer {{ $labels.peer }} of {{ $labels.instance }} is up and acknowledges nothing."
          description: "Its application does not read its inbox or has dropped it, or a large message is in flight on a slow network."
      - alert: RaftClusterWindowFull
        expr: raft_cluster_peer_window_bytes > 0.9 * raft_cluster_peer_window_limit_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The window of peer {{ $labels.peer }} of {{ $labels.instance }} is full."
          description: "Senders wait. If the peer is down, further messages are returned to them."
      - alert: RaftClusterRejected
        expr: increase(raft_cluster_rejected_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects frames or connections: {{ $labels.reason }}."
          description: "An unknown sender, faulty hardware, or a peer with another configuration or key. The event Rejected has the details."
      - alert: RaftClusterReturned
        expr: sum by (instance, job, peer, reason) (increase(raft_cluster_peer_returned_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.instance }} for peer {{ $labels.peer }} were not delivered: {{ $labels.reason }}."
          description: "They were returned to the application as Returned events. Messages with or_return do so by design."
