# The context is a directory with both programs. They must not need a later glibc than this image has.
FROM debian:trixie-slim
COPY __NAME__ __NAME__-backup raftctl /usr/local/bin/
USER 10001:10001
ENTRYPOINT ["__NAME__"]
