#!/bin/sh
# Starts a process for each GPU of this task. The arguments are the script and its own.
set -eu
gpus=$(echo "$CUDA_VISIBLE_DEVICES" | awk -F, '{ print NF }')
# torchrun passes on only the signals that are listed.
exec torchrun --nnodes "$WORLD_SIZE" --node-rank "$NODE_RANK" --nproc-per-node "$gpus" \
  --master-addr "$MASTER_ADDR" --master-port "$MASTER_PORT" --signals-to-handle SIGTERM,SIGINT,SIGHUP,SIGQUIT,SIGUSR1 "$@"
