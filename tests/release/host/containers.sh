# shellcheck shell=bash
# The scripts in single quotes run in slots, and `check` calls the functions.
# shellcheck disable=SC2016,SC2317
#
# Runs on the test host, and judges the units with their drop-ins for containers. The exit status is the number of wrong results.

# shellcheck source=tests/release/host/deploy.sh
. ./deploy.sh

# A real host loads it on demand.
insmod modules/overlay.ko || exit

BOX=(--launcher box --image 127.0.0.1:15000/base:1 --cpus 0.5 --mem 64M)
IS_AN_OWNER="test \$(id -u) -ge 1879048192; test \$(id -g) = $(id -g slotkeeper-work); test \$(whoami) = \$USER"

run() { timeout 120 slotkeeper run "${BOX[@]}" "${@:2}" -- sh -ec "$1" 2>&1; }

restart_all() { systemctl daemon-reload && systemctl restart slotkeeper-{supervisor,agent}; }

without_the_drop_in_the_agent_says_why_it_runs_no_container() {
  echo '{version: 0.1, storage: {filesystem: {rootdirectory: /opt/test/registry}}, http: {addr: "127.0.0.1:15000"}}' >registry.yml
  docker-registry serve registry.yml >registry.log 2>&1 &
  mknod -m 666 /dev/nvidia0 c 195 0 && mknod -m 666 /dev/nvidia1 c 195 1 && mkdir /etc/cdi || return
  jq --null-input '{kind: "nvidia.com/gpu", devices: ["0", "1"] | map({name: ., containerEdits: {deviceNodes: [{path: "/dev/nvidia\(.)"}]}})}' \
    >/etc/cdi/nvidia.json
  sed -i '1i devices = { gpu = [0, 1] }' /etc/slotkeeper/agent/agent.toml
  printf '\n[launchers.box]\nany_command = true\nimages = ["127.0.0.1:15000/*"]\npids_max = 50\n' >>/etc/slotkeeper/agent/agent.toml
  restart_all && await 120 agent_has '.launchers | index("box")' && run true | grep "runs no containers"
}

with_it_a_container_runs_as_the_works_user_without_capabilities() {
  install -D -m 644 -t /etc/systemd/system/slotkeeper-supervisor.service.d /usr/share/slotkeeper/containers.conf &&
    install -D -m 644 -t /etc/systemd/system/slotkeeper-agent.service.d /usr/share/slotkeeper/images.conf && restart_all || return
  await 120 run true
  run "$IS_AN_OWNER"'; test ! -e /etc/slotkeeper; touch /bin/new; grep -E "^CapEff:\s0+$" /proc/self/status'
}

another_owner_runs_the_same_image_as_another_user() {
  local first
  first=$(run 'echo user $(id -u)' | grep -x 'user [0-9]*') && slotkeeper queues put team &&
    slotkeeper tokens create alice --role tenant --queue team --user alice >alice.token || return
  SLOTKEEPER_TOKEN_FILE=alice.token run "$IS_AN_OWNER; test \$(id -u) != ${first#user }; touch /bin/new"
}

the_memory_limit_holds_in_it_and_is_the_size_of_shared_memory() {
  run 'df -k /dev/shm' | grep -w 65536 && run 'dd if=/dev/zero of=/dev/null bs=100M count=1' | grep "out of memory"
}

it_sees_only_its_own_gpu() {
  slotkeeper submit holder "${BOX[@]}" --gpus 1 -- sleep 6666 && await 120 pgrep -fx 'sleep 6666' &&
    run 'echo $CUDA_VISIBLE_DEVICES /dev/nvidia*' --gpus 1 | grep -x '0 /dev/nvidia1'
}

it_sees_its_own_limits() { run 'cd /sys/fs/cgroup; echo $(cat memory.max cpu.max /proc/self/cgroup)' | grep -x '67108864 50000 100000 0::/'; }

# The library is a stand-in. So is the last hook, for versions of NVIDIA's that mount /proc.
nvidias_own_hooks_run() {
  local specification
  install nvidia-cdi-hook /usr/bin/ || return
  specification=$(jq '.containerEdits = {
    mounts: [{hostPath: "/usr/lib/x86_64-linux-gnu/libz.so.1", containerPath: "/usr/lib/driver/libcuda.so.570.1", options: ["ro"]}],
    hooks: [
      "nvidia-cdi-hook create-symlinks --link libcuda.so.570.1::/usr/lib/driver/libcuda.so",
      "nvidia-cdi-hook enable-cuda-compat --host-driver-version=570.1",
      "nvidia-cdi-hook update-ldcache --folder /usr/lib/driver",
      "nvidia-cdi-hook disable-device-node-modification",
      "unshare --mount --uts --ipc --pid --net --fork --mount-proc /bin/true"
    ] | map(split(" ") | {hookName: "createContainer", path: "/usr/bin/\(.[0])", args: .})}' /etc/cdi/nvidia.json)
  echo "$specification" >/etc/cdi/nvidia.json
  run 'test -s /usr/lib/driver/libcuda.so; grep -q /usr/lib/driver /etc/ld.so.cache' --gpus 1
}

the_work_gains_no_rights_by_them() {
  run "$IS_AN_OWNER"'; grep -E "^CapEff:\s0+$" /proc/self/status; test ! -w /proc/sys/kernel/hostname
    unshare -U true; for kind in -n -p -u; do if unshare -U $kind true; then exit 1; fi; done' --gpus 1
}

a_command_enters_its_cgroup_with_a_terminal_also_after_a_restart_of_the_agent() {
  systemctl restart slotkeeper-agent && await 120 slotkeeper exec holder -- true &&
    slotkeeper exec holder -t -- sh -c 'tty; setsid sleep 777 &' >printed </dev/null || return
  grep /dev/pts/0 printed && ! pgrep -fx 'sleep 777' || return

  # Only the host sees the whole path of a cgroup.
  slotkeeper exec holder -- sleep 888 </dev/null >/dev/null 2>&1 &
  await 120 pgrep -fx 'sleep 888' &&
    grep -F "$(cat "/proc/$(pgrep -fx 'sleep 6666')/cgroup")/exec-" "/proc/$(pgrep -fx 'sleep 888')/cgroup"
}

has_nothing_left() { ! pgrep -G slotkeeper-work && ! compgen -G '/var/lib/slotkeeper-agent/*/container'; }

a_cancel_leaves_no_process_and_no_container() { slotkeeper jobs cancel holder --yes && await 120 has_nothing_left; }

check without_the_drop_in_the_agent_says_why_it_runs_no_container
check with_it_a_container_runs_as_the_works_user_without_capabilities
check another_owner_runs_the_same_image_as_another_user
check the_memory_limit_holds_in_it_and_is_the_size_of_shared_memory
check it_sees_its_own_limits
check it_sees_only_its_own_gpu
check nvidias_own_hooks_run
check the_work_gains_no_rights_by_them
check a_command_enters_its_cgroup_with_a_terminal_also_after_a_restart_of_the_agent
check a_cancel_leaves_no_process_and_no_container
exit "$wrong"
