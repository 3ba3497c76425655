# The context is target/release. The programs must not need a later glibc than this image has.
FROM debian:trixie-slim
COPY raft-kv raftctl /usr/local/bin/
USER 10001:10001
ENTRYPOINT ["raft-kv"]
