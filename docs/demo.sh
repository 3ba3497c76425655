#!/bin/sh
# Shows a command and runs it, for the recordings in the READMEs.
printf '$ %s\n' "$*"
"$@"
