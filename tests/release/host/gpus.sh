# shellcheck shell=bash
# The scripts in single quotes run in slots.
# shellcheck disable=SC2016
#
# Sourced by units.sh: the checks of the GPUs that work can open. They begin
# while the supervisors are stopped.
#
# The host has no GPU. Its stand-in nodes have no driver, so opening one gives ENXIO
# if the cgroup permits it, and EPERM if not.

# Prints the slot's list of visible cards, and the nodes that the cgroup permits.
REPORT='echo "$CUDA_VISIBLE_DEVICES:" $(for node in 0 1 2 ctl -uvm; do
  [[ $({ : <"/dev/nvidia$node"; } 2>&1) == *"No such device"* ]] && echo "$node"; done)'
SMALL=(--launcher sh --profile 'cpu=0.25,heap=32MiB')

# printed JOB COUNT LINE
printed() { [[ $(slotkeeper logs "$1" | grep -c -- "$3\$") == "$2" ]]; }

the_unit_creates_the_nodes_and_the_agent_restricts_gpus() {
  install /dev/stdin /usr/local/bin/nvidia-smi <<'SCRIPT'
#!/bin/sh
for node in 0:0 1:1 2:2 ctl:255; do mknod -m 666 "/dev/nvidia${node%:*}" c 195 "${node#*:}"; done
SCRIPT
  printf '#!/bin/sh\nmknod -m 666 /dev/nvidia-uvm c 60 0\n' | install /dev/stdin /usr/local/bin/nvidia-modprobe
  sed -i '1i devices = { gpu = [0, 1, 2] }' "$CONFIG"
  systemctl restart slotkeeper-agent && await 120 agent_has '.labels["gpu.restricted"] == "true"' &&
    slotkeeper task-managers get worker-1 | grep "restricted to their slots"
}

a_slot_opens_only_its_own_gpu_also_after_a_reload_of_systemd() {
  slotkeeper alloc holder --create-job "${SMALL[@]}" --device gpu=1 -- \
    "report() { $REPORT; }; trap report USR1; report; sleep 6666 & wait; wait" &&
    await 60 printed holder 1 '0: 0 ctl -uvm' &&
    await 60 pgrep -fx 'sleep 6666' && systemctl daemon-reload || return
  kill -USR1 $(($(ps -o ppid= -p "$(pgrep -fx 'sleep 6666')"))) &&
    await 60 printed holder 2 '0: 0 ctl -uvm' &&
    slotkeeper run second "${SMALL[@]}" --device gpu=1 --follow -- "$REPORT" | grep -x '0: 1 ctl -uvm'
}

work_without_a_gpu_opens_none() {
  slotkeeper run none "${SMALL[@]}" --follow -- "$REPORT" | grep -x ': ctl -uvm'
}

ranks_open_the_gpus_of_their_gang_and_no_other() {
  slotkeeper submit gang --gang --tasks 2 "${SMALL[@]}" --device gpu=1 -- "$REPORT; exec sleep 5555" &&
    await 60 printed gang 1 '0: 1 2 ctl -uvm' && await 60 printed gang 1 '1: 1 2 ctl -uvm' &&
    slotkeeper jobs delete gang --yes && slotkeeper jobs delete holder --yes
}
