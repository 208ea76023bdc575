# shellcheck shell=bash
# The scripts in single quotes run in slots.
# shellcheck disable=SC2016
#
# Sourced by units.sh: the upgrade of a machine that the package of 0.7.0 has set up, with running work.

WORKER=(slotkeeper-setup worker --address 127.0.0.1 --id worker-1 --allow-commands --shared /data)

# Writes a new checkpoint at each signal, and deletes what another process has added, as Flink's JobManager does.
CHECKPOINTS='mkdir -p /data/flink/job; mkdir -m 700 /data/flink/recovery; echo plan >/data/flink/recovery/plan; echo old >/data/old
  trap "mkdir /data/flink/job/chk-2; echo 2 >/data/flink/job/chk-2/metadata" USR1
  trap "grep -x state /data/flink/job/chk-{2,3}/state && rm -r /data/flink/job/chk-{2,3}" USR2
  sleep 9999 & wait; wait; wait'

the_package_of_0_7_0_runs_all_work_as_one_user() {
  local slow=/etc/systemd/system/slotkeeper-server.service.d/slow.conf
  dpkg --purge slotkeeper && rm -rf /var/lib/slotkeeper{,-agent} /etc/slotkeeper /etc/systemd/system/slotkeeper-* /data /dev/shm/* || return
  # Each of these two answers look-ups of users in place of nss-systemd.
  dpkg --install slotkeeper_*-0_*.deb nscd_*.deb systemd-userdbd_*.deb && systemctl start nscd systemd-userdbd || return
  cp "$CONFIG" example-0.7.0 && install -d -m 750 -o slotkeeper-work -g slotkeeper-work /data || return
  install -D -m 644 /dev/stdin "$slow" <<<$'[Service]\nEnvironment=SLOTKEEPER_PROFILE=slow'

  unset SLOTKEEPER_SERVERS SLOTKEEPER_TLS_CA SLOTKEEPER_TOKEN_FILE
  slotkeeper-setup server --init --address 127.0.0.1 | slotkeeper login &&
    slotkeeper settings set keep_for=10m heartbeat_timeout=30s && slotkeeper invite worker | "${WORKER[@]}" && add_people || return
  cp "$CONFIG" written-0.7.0
  printf '\n[launchers.sh]\ncommand = ["/bin/bash", "-c"]\nenv_allowed = ["SECRET"]\n' >>"$CONFIG"
  systemctl reload slotkeeper-agent && await 60 agent_has '.launchers | index("sh")' || return

  as alice alloc long --create-job --launcher sh --profile cpu=0.1,heap=32MiB -- "$CHECKPOINTS" && await 60 pgrep -fx 'sleep 9999' || return
  long_pid=$(($(ps -o ppid= -p "$(pgrep -fx 'sleep 9999')")))
  # shellcheck disable=SC2034 # For long_work_outlives.
  long_before=$(long_work)
  run_as bob "[[ \$(whoami) == slotkeeper-work ]]; grep -q SLOTKEEPER /proc/$long_pid/environ"
}

reload_was_refused() { journalctl --unit slotkeeper-agent | grep work_users; }

the_upgrade_replaces_the_line_and_the_earlier_agent_keeps_its_user() {
  local before
  before=$(main_processes)
  cp "$CONFIG" edited-0.7.0 && dpkg --install slotkeeper_*-2_*.deb 2>printed && ! grep warning printed || return
  # The heading, the comment and the line.
  (($(diff edited-0.7.0 "$CONFIG" | grep -c '^>') == 3)) && [[ $(stat --format '%G %a' "$CONFIG") == 'slotkeeper-agent 640' ]] &&
    "${WORKER[@]}" </dev/null && grep launchers.sh "$CONFIG" && [[ $(main_processes) == "$before" ]] &&
    systemctl reload slotkeeper-agent && await 60 reload_was_refused && run_as bob '[[ $(whoami) == slotkeeper-work ]]'
}

the_work_of_0_7_0_outlives_the_restart_of_the_server_and_the_agent() {
  systemctl restart slotkeeper-server && await 120 slotkeeper status && long_work_outlives systemctl restart slotkeeper-agent &&
    run_as bob "$(denied "$(readlink "/proc/$long_pid/cwd")"); [[ ! -e /proc/$long_pid ]]"
}

earlier_and_new_processes_of_an_application_use_each_others_files() {
  kill -USR1 "$long_pid" && await 30 test -s /data/flink/job/chk-2/metadata || return
  run_as alice 'cd /data; grep plan flink/recovery/plan; echo new >>old; cd flink/job; grep 2 chk-2/metadata
    mkdir chk-3; echo state | tee chk-{2,3}/state' && kill -USR2 "$long_pid" && await 30 test ! -e /data/flink/job/chk-3
}

users_have_names_beside_nscd_and_userdbd_after_a_restart_of_the_supervisor() {
  slotkeeper jobs delete long --yes && systemctl restart slotkeeper-{supervisor,agent} && await 120 has_a_name alice
}

# upgraded FILE: prints what the upgrade makes of that configuration.
upgraded() { cat "$1" >"$CONFIG" && slotkeeper-setup upgrade && cat "$CONFIG"; }

unedited_files_stay_replaceable_and_a_chosen_user_stays() {
  sed 's/^work_user.*/& # on purpose/' written-0.7.0 >chosen
  upgraded example-0.7.0 | cmp - /usr/share/slotkeeper/agent.toml && upgraded chosen | cmp - chosen &&
    upgraded written-0.7.0 | grep ^work_users && "${WORKER[@]}" --servers 127.0.0.1:7400 </dev/null && grep ^servers "$CONFIG"
}

# ramfs has no ACLs, like NFS version 4.
without_acls_the_group_gets_the_rights_of_the_earlier_user() {
  mount --mkdir -t ramfs ramfs /srv/plain && install -D -m 600 -o slotkeeper-work -g slotkeeper-work /dev/null /srv/plain/file &&
    slotkeeper-setup upgrade --shared /srv/plain 2>&1 | grep 'warning: without ACLs' && [[ $(stat --format %a /srv/plain/file) == 660 ]] &&
    refused 'cannot read /missing' slotkeeper-setup upgrade --shared /missing
}
