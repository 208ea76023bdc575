# shellcheck shell=bash
# The scripts in single quotes run in slots.
# shellcheck disable=SC2016
#
# Sourced by units.sh: the checks that owners do not share a Unix user. Alice and Bob are in one queue.
# The agent has the launcher `sh`, which allows the variable SECRET, and work may write to /data.

OWNERS_SLOT=(--launcher sh --profile 'cpu=0.4,heap=32MiB')

# as PERSON ARGUMENT...
as() { SLOTKEEPER_TOKEN_FILE=$1.token slotkeeper "${@:2}"; }

# run_as PERSON SCRIPT
run_as() { as "$1" run "${OWNERS_SLOT[@]}" -- "set -e; $2"; }

add_people() {
  local person
  slotkeeper queues put team || return
  for person in alice bob; do
    slotkeeper tokens create "$person" --role tenant --queue team --user "$person" >"$person.token" || return
  done
}

# denied PATH...: prints a script that fails unless the kernel refuses to open each path. A missing file does not count.
denied() { printf '[[ $({ : <%q; } 2>&1) == *"Permission denied" ]]\n' "$@"; }

has_a_name() { run_as "$1" '[[ $(whoami) == slotkeeper-work-$UID && $(id -u $USER) == $UID && $(id -gn) == slotkeeper-work ]]'; }

each_owner_keeps_a_user_with_a_name() {
  local alice bob
  has_a_name alice && has_a_name bob && alice=$(run_as alice 'echo $UID') && bob=$(run_as bob 'echo $UID') || return
  ((alice != bob)) && run_as alice "((UID == $alice))" && ! getent passwd "$alice"
}

one_owner_reads_nothing_of_another_nor_the_agents_token() {
  local pid token
  as alice submit canary "${OWNERS_SLOT[@]}" --private-env --env SECRET=canary -- \
    'echo $SECRET | tee file ../scratch/file {/tmp,/var/tmp,/dev/shm,/data}/alices; exec sleep 3333' &&
    await 60 pgrep -fx 'sleep 3333' || return
  pid=$(pgrep -fx 'sleep 3333')
  token=$(find /etc/slotkeeper/agent/worker.token /var/lib/slotkeeper-agent/credentials/token 2>/dev/null)

  run_as alice "grep -q canary /proc/$pid/environ; grep -x canary /tmp/alices; grep -x canary /data/alices" &&
    run_as bob "$(denied "$(readlink "/proc/$pid/cwd")"/{file,../scratch/file,../stdout.log} {/tmp,/var/tmp,/dev/shm,/data}/alices "$token")
      [[ ! -e /proc/$pid && \$(kill -0 $pid 2>&1) == *'not permitted' && ! -w /run/userdb ]]" &&
    slotkeeper jobs delete canary --yes
}

both_owners_use_a_shared_folder_and_share_what_they_open() {
  run_as alice 'mkdir /data/alice; echo 1 >/data/alice/result; chmod -R g+rX /data/alice' &&
    run_as bob 'mkdir /data/bob; cp /data/alice/result /data/bob; [[ ! -w /data/alice ]]' &&
    run_as alice "$(denied /data/bob/result)"
}

the_acls_of_the_guide_share_new_files() {
  install -d -m 775 -g slotkeeper-work /data/{common,results} && groupadd research &&
    setfacl -m g:slotkeeper-work:rwX,d:g:slotkeeper-work:rwX /data/common &&
    setfacl -m g:research:rX,d:g:research:rX,d:g::-,d:o::- /data/results || return
  run_as alice 'echo 1 | tee /data/{common,results}/file' && run_as bob "echo 2 >>/data/common/file; $(denied /data/results/file)" &&
    runuser -u nobody -g research cat /data/results/file
}

has_the_group_of_the_gpus() { run_as bob 'id -Gn | grep -w gpus'; }

owners_have_the_groups_of_the_user_slotkeeper_work() {
  groupadd gpus && usermod -aG gpus slotkeeper-work && systemctl reload slotkeeper-agent && await 60 has_the_group_of_the_gpus
}

# The limit is a quarter of the kernel.threads-max that units.sh sets.
a_slot_cannot_use_up_the_processes_of_the_machine() {
  local fork='for (1 .. 400) { $pid = fork // last; $pid or sleep 600, exit; $count++ } print "$count\n"; exec "sleep", 2222'
  as alice submit forks --launcher sh --profile cpu=0.5,heap=200MiB -- "exec perl -e '\$| = 1; $fork'" &&
    await 120 pgrep -fx 'sleep 2222' && run_as bob /bin/true && await 30 printed forks 1 '^299' && slotkeeper jobs delete forks --yes
}

# These hold on a new machine, and after an upgrade.
check_owners() {
  check each_owner_keeps_a_user_with_a_name
  check one_owner_reads_nothing_of_another_nor_the_agents_token
  check both_owners_use_a_shared_folder_and_share_what_they_open
  check a_slot_cannot_use_up_the_processes_of_the_machine
}
