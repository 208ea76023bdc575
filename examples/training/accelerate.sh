#!/bin/sh
# Starts a process for each GPU of this task. The arguments are the script and its own.
set -eu
gpus=$(echo "$CUDA_VISIBLE_DEVICES" | awk -F, '{ print NF }')
exec accelerate launch --multi_gpu --num_machines "$WORLD_SIZE" --machine_rank "$NODE_RANK" --num_processes "$((WORLD_SIZE * gpus))" \
  --main_process_ip "$MASTER_ADDR" --main_process_port "$MASTER_PORT" "$@"
