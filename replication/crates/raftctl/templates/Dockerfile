# The context is the working directory. Its programs must not need a later glibc than this image has.
FROM debian:trixie-slim
ARG RELEASE=releases/__NAME__-1
COPY $RELEASE /usr/local/bin/__NAME__
COPY __NAME__-backup raftctl /usr/local/bin/
USER 10001:10001
ENTRYPOINT ["__NAME__"]
