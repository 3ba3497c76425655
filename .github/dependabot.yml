version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /fuzz, /lab, /replication, /replication/fuzz, /replication/lab]
    schedule:
      interval: monthly
    groups:
      # One pull request for all compatible updates. Each breaking one gets its own.
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
