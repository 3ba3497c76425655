# Alerts for servers that Prometheus cannot scrape. Every cluster needs them, because a server that is down exports no metrics.
#
# RaftClusterAllServersDown can fire only for a cluster that Prometheus has scraped successfully before. The rule remembers a
# cluster for a day after all its scrape targets have disappeared, so silence the alert when you retire a cluster.
groups:
  - name: raft-cluster-servers
    rules:
      # The jobs that scrape a cluster. A job stays known while it has targets, even if none of them answers.
      - record: raft_cluster:job
        expr: group by (job) (raft_cluster_server_info or (up and on (job) last_over_time(raft_cluster:job[1d])))
      - alert: RaftClusterAllServersDown
        expr: group by (job) (last_over_time(raft_cluster:job[1d])) unless on (job) raft_cluster_server_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} answers."
          description: "All servers have ended, or Prometheus cannot find or reach them. Their logs say why they have ended."
      - alert: RaftClusterServerDown
        expr: up == 0 and on (job) raft_cluster_server_info
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The server {{ $labels.instance }} of {{ $labels.job }} does not answer."
          description: "Its process has ended or hangs, or Prometheus cannot reach it."
