#!/bin/sh
# Runs both demos, for the recording on the front page.
set -e
for command in 'cargo run -q --release -- --demo' 'cargo run -q --release -p raft-kv -- --demo'; do
    printf '$ %s\n' "$command"
    $command
    echo
done
