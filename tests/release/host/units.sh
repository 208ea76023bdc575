# shellcheck shell=bash
# The scripts in single quotes run in slots, and `check` calls the functions.
# shellcheck disable=SC2016,SC2317
#
# Runs on the test host, and judges the package and its units. The exit status is the number of wrong results.

# So that the test of the default limit on processes needs few of them.
sysctl --quiet kernel.threads-max=1200

# shellcheck source=tests/release/host/deploy.sh
. ./deploy.sh
# shellcheck source=tests/release/host/gpus.sh
. ./gpus.sh
# shellcheck source=tests/release/host/owners.sh
. ./owners.sh
# shellcheck source=tests/release/host/upgrade.sh
. ./upgrade.sh

CONFIG=/etc/slotkeeper/agent/agent.toml
EAT='dd if=/dev/zero of=/dev/null bs=100M count=1'

# run SCRIPT [LAUNCHER]
run() { slotkeeper run test --launcher "${2:-sh}" --profile cpu=0.5,heap=32MiB -- "$1" 2>&1; }

epoch() { slotkeeper task-managers get worker-1 --output json | jq .epoch; }

long_work() { slotkeeper allocations list --job long --output json | jq --compact-output '.[0] | [.allocation_id, .state]'; }

# long_work_outlives COMMAND...: the command makes the agent register anew.
long_work_outlives() {
  local before
  before=$(epoch)
  "$@" && await 120 agent_has ".epoch > $before" && kill -0 "$long_pid" && [ "$(long_work)" = "$long_before" ]
}

installing_starts_and_enables_nothing() { [[ $(xargs <first-states) == "inactive disabled inactive disabled" ]]; }

the_package_has_completions() {
  bash -c '. /usr/share/bash-completion/completions/slotkeeper && complete -p slotkeeper' &&
    grep -q '^#compdef slotkeeper' /usr/share/zsh/vendor-completions/_slotkeeper &&
    grep -q '^complete -c slotkeeper' /usr/share/fish/vendor_completions.d/slotkeeper.fish
}

the_shipped_file_offers_the_machine_and_enforces_limits() {
  slotkeeper run demo --launcher sleep --profile cpu=1,heap=64MiB -- 0 && agent_has .enforces_limits
}

a_reload_adds_a_launcher_and_keeps_the_work() {
  slotkeeper alloc long --create-job --launcher sleep --profile cpu=0.1,heap=16MiB -- 7777
  await 60 pgrep -fx '/bin/sleep 7777' || return
  long_pid=$(pgrep -fx '/bin/sleep 7777')
  systemd-sysusers --inline 'u red -' 'g data -' 'm red data'
  install -m 640 -g slotkeeper-agent <(echo canary) /etc/slotkeeper/agent/secret
  printf '\n[launchers.%s]\ncommand = ["/bin/bash", "-c"]\n%b\n' sh 'env_allowed = ["SECRET"]' own 'user = "slotkeeper-agent"' \
    red 'user = "red"\npids_max = 20\nenv_files.SECRET = "/etc/slotkeeper/agent/secret"' >>"$CONFIG"
  systemctl reload slotkeeper-agent && await 60 agent_has '.launchers == ["own", "red", "sh", "sleep"]' && kill -0 "$long_pid" || return
  long_before=$(long_work)
  [[ $long_before == *active* ]]
}

the_memory_limit_holds_and_is_reported() { run "exec $EAT" | grep "out of memory"; }

a_child_that_runs_out_of_memory_fails_the_work() { run "$EAT & wait" | grep "out of memory"; }

a_process_in_a_child_cgroup_ends_with_its_slot() {
  run 'c=/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/a; mkdir $c; setsid sleep 777 & echo $! >$c/cgroup.procs' own || return
  ! pgrep -afx 'sleep 777' && ! compgen -G '/sys/fs/cgroup/system.slice/slotkeeper-supervisor.service/*/a'
}

work_is_not_protected_from_the_out_of_memory_killer() { run 'test $(</proc/self/oom_score_adj) = 0'; }

a_quarter_core_gets_no_more_and_its_use_is_reported() {
  local stat before after began
  slotkeeper alloc busy --create-job --launcher sh --profile cpu=0.25,heap=64MiB -- 'exec dd if=/dev/zero of=/dev/null bs=30M'
  await 60 pgrep -x dd || return
  stat=/sys/fs/cgroup$(cut -d: -f3 "/proc/$(pgrep -x dd)/cgroup")/cpu.stat
  read -r _ before <"$stat"
  began=${EPOCHREALTIME/./}
  # The time over which the use is measured.
  sleep 8
  read -r _ after <"$stat"
  (((after - before) * 1000 / (${EPOCHREALTIME/./} - began) < 300)) && await 30 use_is_shown && slotkeeper jobs delete busy --yes
}

use_is_shown() { slotkeeper jobs get busy | grep "MEAN USE"; }

work_has_its_user_and_no_capabilities() {
  local none='[[ $(grep -cE "^Cap(Inh|Prm|Eff|Amb):\s0+$" /proc/self/status) == 4 ]]'
  run "$none" own && run "$none"' && [[ $(id -un; id -Gn) == red?"red data" && $SECRET == canary ]]' red
}

work_cannot_raise_its_limits() {
  run 'cd /sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup) && [[ $(<pids.max) == 20 ]] &&
    ! echo max >memory.max && ! echo max >pids.max && ! echo 0 >../slotkeeper-agent/cgroup.procs' red
}

work_reaches_neither_the_agent_nor_the_work_of_another_user() {
  local other path closed=
  other=$(dirname "$(readlink "/proc/$long_pid/cwd")")
  for path in /etc/slotkeeper/agent/{agent.toml,worker.token,secret} "$other"/{work,scratch,stdout.log,open} "/proc/$long_pid/environ" \
    /run/slotkeeper-supervisor/socket /var/lib/slotkeeper-agent/{supervisors,agent.json}; do
    [[ -e $path ]] || return
    closed+="[[ ! -r $path && ! -w $path ]] && "
  done
  run "$closed ! kill -0 $long_pid" red
}

private_files_of_work_are_copied_and_those_of_the_agent_are_not() {
  slotkeeper run private --launcher red --profile cpu=0.5,heap=32MiB --follow -- \
    'umask 077; mkdir d; echo 42 | tee d/result ../scratch/file; chmod 500 d; ln -s /etc/slotkeeper/agent/secret soft; pwd' >printed || return
  private_dir=$(dirname "$(tail -n 1 printed)")
  # Work could make this link itself where `fs.protected_hardlinks` is off.
  ln /etc/slotkeeper/agent/secret "$private_dir/work/hard"
  slotkeeper cp private:d copy && grep -x 42 copy/result && await 30 test ! -e "$private_dir/scratch" &&
    slotkeeper cp private:soft . 2>&1 | grep "leads out" && slotkeeper cp private:hard . 2>&1 | grep "Permission denied"
}

private_files_of_work_count_for_the_budget_and_are_removed() {
  sed -i '1i ended_kept_size = "3MiB"\non_start = "cat /proc/self/oom_score_adj /proc/self/status >/var/lib/slotkeeper-agent/hook"\non_stop = "true"' "$CONFIG"
  long_work_outlives systemctl restart slotkeeper-agent && [[ -d $private_dir ]] || return
  run 'head -c 2M /dev/zero >a' red && run 'head -c 2M /dev/zero >a' red && await 30 test ! -e "$private_dir"
}

hooks_have_no_capabilities() {
  slotkeeper alloc hooked --create-job --profile cpu=0.1,heap=16MiB && await 30 grep -E '^CapPrm:\s0+$' /var/lib/slotkeeper-agent/hook
}

hooks_are_not_protected_from_the_out_of_memory_killer() {
  [[ $(head -n 1 /var/lib/slotkeeper-agent/hook) == 0 ]]
}

work_can_copy_and_change_folders_with_the_setgid_bit() {
  run 'mkdir -m 2775 shared && mkdir shared/a && cp -a shared/a shared/b &&
    chmod o+r shared/a && [[ -g shared/b ]]'
}

the_agent_waits_for_the_lookup_of_users() {
  systemctl show --property After slotkeeper-agent | grep nss-user-lookup.target
}

main_processes() { systemctl show --value --property MainPID slotkeeper-{agent,supervisor}; }

a_hangup_of_all_processes_keeps_the_work_and_the_server_returns() {
  local before server
  before=$(main_processes)
  server=$(systemctl show --value --property MainPID slotkeeper-server)
  # shellcheck disable=SC2086
  kill -HUP $before "$server" && await 120 test ! -e "/proc/$server" && await 120 slotkeeper status || return
  run true && [[ $(main_processes) == "$before" ]] && kill -0 "$long_pid"
}

# other_agent ID OPTION...: starts a second agent as root, in the cgroup /sys/fs/cgroup/ID/agent.
other_agent() {
  mkdir "/sys/fs/cgroup/$1/agent" &&
    printf '[launchers.sh]\ncommand = ["/bin/bash", "-c"]\n' >other.toml || return
  (echo 0 >"/sys/fs/cgroup/$1/agent/cgroup.procs" &&
    exec slotkeeper agent --config other.toml --id "$1" --work-dir "$1" "${@:2}" 2>other.log) &
  other_pid=$!
  await 120 slotkeeper task-managers get "$1"
}

a_cgroup_with_only_a_memory_limit_bounds_the_offer_and_the_slots() {
  local status
  mkdir /sys/fs/cgroup/small && echo +memory >/sys/fs/cgroup/small/cgroup.subtree_control &&
    echo 300M >/sys/fs/cgroup/small/memory.max || return
  other_agent small --total-profile auto && grep "only memory is limited" other.log &&
    slotkeeper task-managers get small --output json |
    jq --exit-status '.total_profile.task_heap_memory == 240 * 1048576 and .enforces_limits == false' &&
    slotkeeper run test --on small --launcher sh --profile cpu=0.5,heap=32MiB -- "exec $EAT" 2>&1 |
    grep "out of memory"
  status=$?
  kill "$other_pid" && wait "$other_pid"
  return "$status"
}

work_outlives_a_restart() { long_work_outlives systemctl restart slotkeeper-agent; }

work_outlives_a_crash() { long_work_outlives systemctl kill --signal KILL slotkeeper-agent; }

processes_and_configuration() {
  systemctl show --property MainPID slotkeeper-{server,agent,supervisor}
  stat --format '%n %U %G %a' /etc/slotkeeper/*/*
  md5sum /etc/slotkeeper/*/*
}

a_package_upgrade_restarts_nothing_and_keeps_the_configuration() {
  processes_and_configuration >before
  dpkg --install slotkeeper_*-2_*.deb >printed && grep "systemctl restart slotkeeper-agent" printed || return
  processes_and_configuration | diff before - && run true && kill -0 "$long_pid" &&
    [[ $(readlink "/proc/$(systemctl show --value --property MainPID slotkeeper-agent)/exe") == *"(deleted)" ]]
}

work_outlives_an_upgrade_and_new_work_gets_the_new_program() {
  systemctl restart slotkeeper-server && await 120 slotkeeper status || return
  long_work_outlives systemctl restart slotkeeper-agent && run 'echo $PPID >/tmp/parent' || return
  [[ $(readlink "/proc/$(<"/proc/$long_pid/root/tmp/parent")/exe") == /usr/bin/slotkeeper ]]
}

a_mistyped_key_fails_the_reload_and_the_restart() {
  sed -i '1i slot = 4' "$CONFIG"
  ! systemctl reload slotkeeper-agent && systemctl is-active slotkeeper-agent && ! systemctl restart slotkeeper-agent || return
  sed -i 1d "$CONFIG"
  systemctl start slotkeeper-agent && run true && kill -0 "$long_pid"
}

required_isolation_stops_an_agent_that_shares_its_cgroup() {
  timeout 60 slotkeeper agent --config "$CONFIG" --id other --work-dir other 2>&1 | grep "isolation is required"
}

stopping_the_supervisors_stops_the_work() { systemctl stop slotkeeper-supervisor && ! kill -0 "$long_pid"; }

# The numbers of ptrace and mincore on amd64. Without the filter, mincore refuses these arguments with EINVAL.
the_drop_in_of_the_guide_admits_debuggers() {
  local trace='perl -e "exit(syscall(101, 0, 0, 0, 0) != 0)"'
  local pages='perl -e "syscall(27, 1, 1, 0); exit(\$! != 22)"'
  local dir=/etc/systemd/system/slotkeeper-supervisor.service.d
  run "$pages && ! $trace" || return
  printf '[Service]\nSystemCallFilter=@debug\n' >"$dir/override.conf"
  systemctl daemon-reload && systemctl restart slotkeeper-supervisor && run "$trace"
}

the_steps_of_the_guide_add_a_shared_folder() {
  install -d -m 1775 -g slotkeeper-work /data && add_people &&
    install -D -m 644 /dev/stdin /etc/systemd/system/slotkeeper-supervisor.service.d/data.conf <<<$'[Service]\nReadWritePaths=-/data' &&
    systemctl daemon-reload && systemctl restart slotkeeper-supervisor && await 120 run_as alice 'touch /data/first'
}

runs_anew() { pgrep -fx 'sleep 4444' | grep -vx "$1"; }

a_task_that_exits_with_0_when_its_unit_restarts_runs_again() {
  local first
  slotkeeper submit saver --launcher sh --profile cpu=0.25,heap=32MiB -- \
    'trap "exit 0" TERM; sleep 4444 & wait' && await 60 pgrep -fx 'sleep 4444' || return
  first=$(pgrep -fx 'sleep 4444')
  systemctl restart slotkeeper-supervisor && await 120 runs_anew "$first" || return
  slotkeeper jobs get saver --output json | jq --exit-status '.batch | .succeeded == 0 and .failed == 0' &&
    slotkeeper jobs delete saver --yes
}

removing_the_package_stops_everything_and_keeps_the_configuration() {
  systemctl restart slotkeeper-agent && slotkeeper alloc last --create-job --launcher sleep --profile cpu=0.1,heap=16MiB --wait 60s -- 8888 &&
    await 60 pgrep -fx '/bin/sleep 8888' && dpkg --remove slotkeeper || return
  ! pgrep -a -G slotkeeper,slotkeeper-agent,slotkeeper-work && ! compgen -G '/etc/systemd/system/*.wants/slotkeeper-*' &&
    grep launchers.red "$CONFIG"
}

the_data_and_the_keys_outlive_a_purge() {
  cp /etc/slotkeeper/server/server.toml . && dpkg --purge slotkeeper || return
  [[ ! -e $CONFIG && -s /var/lib/slotkeeper-agent/agent.json ]] && dpkg --install slotkeeper_*-2_*.deb || return
  cp server.toml /etc/slotkeeper/server && systemctl start slotkeeper-server && await 120 slotkeeper jobs get last
}

check installing_starts_and_enables_nothing
check the_package_has_completions
check the_shipped_file_offers_the_machine_and_enforces_limits
check a_reload_adds_a_launcher_and_keeps_the_work
check the_memory_limit_holds_and_is_reported
check a_child_that_runs_out_of_memory_fails_the_work
check a_process_in_a_child_cgroup_ends_with_its_slot
check work_is_not_protected_from_the_out_of_memory_killer
check a_quarter_core_gets_no_more_and_its_use_is_reported
check work_has_its_user_and_no_capabilities
check work_cannot_raise_its_limits
check work_reaches_neither_the_agent_nor_the_work_of_another_user
check private_files_of_work_are_copied_and_those_of_the_agent_are_not
check private_files_of_work_count_for_the_budget_and_are_removed
check hooks_have_no_capabilities
check hooks_are_not_protected_from_the_out_of_memory_killer
check work_can_copy_and_change_folders_with_the_setgid_bit
check the_agent_waits_for_the_lookup_of_users
check a_hangup_of_all_processes_keeps_the_work_and_the_server_returns
check a_cgroup_with_only_a_memory_limit_bounds_the_offer_and_the_slots
check work_outlives_a_restart
check work_outlives_a_crash
check a_package_upgrade_restarts_nothing_and_keeps_the_configuration
check work_outlives_an_upgrade_and_new_work_gets_the_new_program
check a_mistyped_key_fails_the_reload_and_the_restart
check required_isolation_stops_an_agent_that_shares_its_cgroup
check stopping_the_supervisors_stops_the_work
check the_unit_creates_the_nodes_and_the_agent_restricts_gpus
check a_slot_opens_only_its_own_gpu_also_after_a_reload_of_systemd
check work_without_a_gpu_opens_none
check ranks_open_the_gpus_of_their_gang_and_no_other
check the_steps_of_the_guide_add_a_shared_folder
check_owners
check the_acls_of_the_guide_share_new_files
check owners_have_the_groups_of_the_user_slotkeeper_work
check the_drop_in_of_the_guide_admits_debuggers
check a_task_that_exits_with_0_when_its_unit_restarts_runs_again
check removing_the_package_stops_everything_and_keeps_the_configuration
check the_data_and_the_keys_outlive_a_purge
check the_package_of_0_7_0_runs_all_work_as_one_user
check the_upgrade_replaces_the_line_and_the_earlier_agent_keeps_its_user
check the_work_of_0_7_0_outlives_the_restart_of_the_server_and_the_agent
check_owners
check earlier_and_new_processes_of_an_application_use_each_others_files
check users_have_names_beside_nscd_and_userdbd_after_a_restart_of_the_supervisor
check unedited_files_stay_replaceable_and_a_chosen_user_stays
check without_acls_the_group_gets_the_rights_of_the_earlier_user
exit "$wrong"
