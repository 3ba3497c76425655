# Builds `node`. Put this file into the root of the repository, and list the following in .dockerignore, one per line. Docker then
# copies neither your local builds nor secret keys, and does not compile everything again when one of these changes:
#   **/target  **/*.key  keys  config  .git  compose*.yaml
#
# Keep both stages on the same release of Debian, so that their glibc matches.
FROM rust:1-trixie AS build
COPY . /src
RUN cargo build --release --manifest-path /src/Cargo.toml

FROM debian:trixie-slim
COPY --from=build /src/target/release/node /usr/local/bin/
ENTRYPOINT ["node", "--config", "/etc/orders/config.json", "--stay", "--watch-config"]
