#!/bin/sh
# Slurm places each step in the same way, so this lists the host of each rank.
export HOSTS="$(srun --label hostname | sort -n | cut -d: -f2)"
# One of 200 ranges of 100 ports, so that jobs which share a machine rarely need the same port.
export PORT=$((10000 + SLURM_JOB_ID % 200 * 100))
export CLUSTER="slurm-$SLURM_JOB_ID"
# Without this option, the others would wait for the job's whole timeout if a process fails before it calls `Job::run`.
srun --kill-on-bad-exit ./sum
