# Three servers. Put this file beside the Dockerfile, and config.json into a folder `config` there. The URLs in config.json are
# orders-1:4001, orders-2:4001 and orders-3:4001.
services:
  orders-1: &server
    build: .
    command: ["--pid", "1"]
    volumes: ["./config:/etc/orders:ro"]
    read_only: true  # a program that writes files needs a volume for them
    restart: unless-stopped
    stop_grace_period: 5m  # enough for a full inbox of 4,096 messages that take 70 ms each
  orders-2:
    <<: *server
    command: ["--pid", "2"]
  orders-3:
    <<: *server
    command: ["--pid", "3"]

# To turn on TLS:
#
# 1. Create the keys. Pass `--config`, or `keygen` edits the repository's own file. Without Rust on the host, the shell function
#    below runs `node` in the image. Keep `read_only: true`, and use only paths below the current folder, because a key that is
#    written elsewhere can vanish with the container.
#
#      node() { docker compose run --rm --user "$(id -u):$(id -g)" --entrypoint node -v "$PWD:$PWD" -w "$PWD" orders-1 "$@"; }
#      node keygen --all --config config/config.json --out-dir keys
#
# 2. Move each key into a folder of its own, such as keys/1. Create the folder before Docker does, or root will own it.
#
# 3. Give each service its key. Its `volumes` replace those that it inherits, so repeat the configuration's mount:
#
#      command: ["--pid", "1", "--secret-key", "/keys/server-1.key"]
#      volumes: ["./config:/etc/orders:ro", "./keys/1:/keys:ro"]
#
# To rotate or revoke the key of server 3 later, use the paths keys/3 and config/config.json.
