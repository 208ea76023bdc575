# shellcheck shell=bash
# The scripts in single quotes run in slots, and `check` calls the functions.
# shellcheck disable=SC2016,SC2317
#
# Runs on the test host, and judges the freezer of cgroup v2 under the shipped units. The exit status is the number of wrong results.

# shellcheck source=tests/release/host/deploy.sh
. ./deploy.sh

printf '\n[launchers.sh]\ncommand = ["/bin/bash", "-c"]\n' >>/etc/slotkeeper/agent/agent.toml
systemctl reload slotkeeper-agent
await 60 agent_has '.launchers == ["sh", "sleep"]'
slotkeeper settings set heartbeat_timeout=15s >/dev/null
# One check freezes the root file system.
cd /run || exit

# start JOB SCRIPT: runs the script as a task whose first process is named after the job, and sets `pid` and `cgroup`.
start() {
  slotkeeper submit "$1" --launcher sh --profile cpu=0.2,heap=32MiB --keep-for 0s -- "exec -a $1 bash -c '$2'" &&
    await 60 pgrep -f "^$1 " || return
  pid=$(pgrep --oldest -f "^$1 ")
  cgroup=/sys/fs/cgroup$(cut -d: -f3 "/proc/$pid/cgroup")
}

signal_server() { systemctl kill --signal "$1" slotkeeper-server; }

has_event() { grep -x "$1" "$cgroup/cgroup.events"; }

is_dying() { grep -E '^ShdPnd:\s[0-9a-f]*[13579bdf]..$' "/proc/$pid/status"; }

is_gone() { ! grep -x 'populated 1' "$cgroup/cgroup.events"; }

has_logged() { journalctl --output cat --unit slotkeeper-agent | grep "$1"; }

frozen_work_gets_no_signal_and_goes_on() {
  start thawed 'trap "exit 1" CONT; trap "exit 0" WINCH; setsid sleep 777 & while :; do sleep 1; done' || return
  signal_server STOP
  await 60 has_event 'frozen 1'
  local status=$?
  # The time in which the supervisor checks the freeze.
  sleep 3
  signal_server CONT
  ((status == 0)) && await 60 has_event 'frozen 0' && await 30 has_logged 'and goes on' &&
    kill -WINCH "$pid" && slotkeeper wait job thawed
}

replaced_work_is_frozen_first_and_then_killed() {
  start replaced 'while :; do sleep 1; done' || return
  systemctl kill --kill-who main --signal STOP slotkeeper-agent
  await 90 agent_has '.state == "lost"' && has_event 'frozen 1'
  local status=$?
  systemctl kill --kill-who main --signal CONT slotkeeper-agent
  ((status == 0)) && await 60 test ! -e "$cgroup" && slotkeeper jobs delete replaced --yes
}

work_that_a_write_keeps_from_stopping_is_killed() {
  start writes 'exec 3>file; while sleep 0.2; do echo >&3; done' || return
  signal_server STOP
  fsfreeze --freeze /
  await 60 is_dying
  local status=$?
  fsfreeze --unfreeze /
  signal_server CONT
  ((status == 0)) && await 30 has_logged 'has not stopped in time' && slotkeeper jobs delete writes --yes
}

the_agent_kills_the_work_of_a_stalled_supervisor() {
  start stalled 'while :; do sleep 1; done' || return
  local supervisor
  read -r supervisor < <(ps -o ppid= "$pid")
  kill -STOP "$supervisor"
  signal_server STOP
  await 60 is_gone
  local status=$?
  signal_server CONT
  kill -CONT "$supervisor"
  ((status == 0)) && slotkeeper jobs delete stalled --yes
}

check frozen_work_gets_no_signal_and_goes_on
check replaced_work_is_frozen_first_and_then_killed
check work_that_a_write_keeps_from_stopping_is_killed
check the_agent_kills_the_work_of_a_stalled_supervisor
exit "$wrong"
