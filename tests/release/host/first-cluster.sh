# shellcheck shell=bash
# The scripts in single quotes run in slots, and `check` calls the functions.
# shellcheck disable=SC2016,SC2317
#
# Runs on the test host: the commands of docs/start/first-cluster.md on five machines, and then those of docs/start/first-job.md.
# The people are on the host itself, and the servers share no folder. The exit status is the number of wrong results.

# shellcheck source=tests/release/host/lib.sh
. ./lib.sh
# shellcheck source=tests/release/host/machines.sh
. ./machines.sh

SERVERS=(server-{1,2,3})
WORKERS=(worker-{1,2})
AS_OWNER=(slotkeeper-setup worker --allow-commands --as-owner --shared /data)
CONFIG=/etc/slotkeeper/agent/agent.toml

show_logs() {
  local machine
  for machine in "${!init_of[@]}"; do
    on "$machine" journalctl --quiet --output cat --lines 5 --identifier slotkeeper | sed "s/^/$machine: /"
  done
}

# as PERSON COMMAND...: with nothing but that person's home.
as() { runuser -u "$1" -- env --ignore-environment --chdir "/home/$1" "HOME=/home/$1" PATH=/usr/bin SLOTKEEPER_TIMEOUT=60s "${@:2}"; }

# holds JQ_CONDITION ARGUMENT...
holds() { as admin slotkeeper --output json "${@:2}" | jq --exit-status "$1"; }

# commands HEADING: the lines with a prompt in that section of the page.
commands() { sed -n "/^#\+ $1\$/,/^#/p" first-cluster.md | grep -E '^[a-z0-9-]+\$ '; }

# follow HEADING: runs the section, and pastes the newest invitation. Each command's output is added to `printed`.
follow() {
  local lines line place way
  mapfile -t lines < <(commands "$1")
  ((${#lines[@]})) || return
  : >printed
  for line in "${lines[@]}"; do
    echo "$SECONDS s: $line" >&3
    place=${line%%\$*} way=as
    [[ ! ${init_of[$place]:-} ]] || way=on
    "$way" "$place" bash -c "${line#*\$ }" <pasted >output || return
    if grep ^sk-invite- output >>invitations; then cp output pasted; fi
    cat output >>printed
    # The emulated host is too slow for the defaults.
    [[ $line != 'admin$ slotkeeper login' ]] || as admin slotkeeper settings set heartbeat_interval=5s heartbeat_timeout=2m || return
  done
}

# follow_first_job FOLDER HEADING...: Alice runs these sections in a new folder. The output goes to `printed`.
follow_first_job() {
  local heading lines line
  as alice mkdir "$1" && : >printed || return
  for heading in "${@:2}"; do
    mapfile -t lines < <(sed -n "/^## $heading\$/,/^#/s/^\\$ //p" first-job.md)
    ((${#lines[@]})) || return
    for line in "${lines[@]}"; do
      echo "$SECONDS s: alice\$ $line" >&3
      as alice env --chdir "$1" SLOTKEEPER_TIMEOUT=5m bash -c "$line" </dev/null >>printed || return
    done
  done
}

prepare() {
  local person machine number=0
  prepare_host
  groupadd research
  for person in admin alice bob carol; do
    useradd --create-home --groups research "$person"
    install -d -o "$person" -g "$person" "/data/$person"
  done
  # Before the machines copy the host, so that the emulator translates one program, and not five.
  dpkg --install slotkeeper_*-1_*.deb >await.log 2>&1
  # The emulated host is too slow for the default timeouts.
  install -D -m 644 /dev/stdin /etc/systemd/system/slotkeeper-server.service.d/slow.conf <<<$'[Service]\nEnvironment=SLOTKEEPER_PROFILE=slow'
  install -D -m 644 /dev/stdin /etc/systemd/system/slotkeeper-agent.service.d/slow.conf <<<$'[Service]\nEnvironment=SLOTKEEPER_TIMEOUT=60s'
  for machine in "${SERVERS[@]}"; do start_machine "$machine" "10.0.0.$((++number))"; done
  for machine in "${WORKERS[@]}"; do start_machine "$machine" "10.0.0.$((++number))" --bind /data --bind /home; done
  : >pasted
}

is_whole() {
  holds '[.members[] | select(.role == "voter")] | length == 3' members list &&
    holds '[.[] | select(.state == "active" and .enforces_limits) | .address] | sort == ["10.0.0.4", "10.0.0.5"]' task-managers list
}

ten_commands_make_three_servers_two_workers_and_a_user() {
  (($(commands 'Set it up' | wc -l) <= 10)) && follow 'Set it up' && await 120 is_whole
}

the_user_runs_a_job() { follow 'Run a job' && grep -x 'worker-[12]' printed && grep -x 'hello from task 2' printed; }

her_work_has_the_same_user_on_both_workers() {
  local name
  name=$(as alice slotkeeper run --on worker-1 -- whoami) &&
    [[ $name == slotkeeper-work-* && $(as alice slotkeeper run --on worker-2 -- whoami) == "$name" ]]
}

no_machine_keeps_an_invitation() {
  local machine
  cut -d / -f 5 invitations >secrets
  (($(grep -c . secrets) == 4)) || return
  for machine in "${!init_of[@]}"; do
    ! on "$machine" grep -rlFf - /etc/slotkeeper /etc/systemd /var/lib/slotkeeper{,-agent} /run/slotkeeper-setup <secrets 2>/dev/null | grep . &&
      ! on "$machine" journalctl | grep -Ff secrets || return
  done
}

the_next_step_sets_keep_for() { follow 'Let work outlive an outage of the servers'; }

# all_servers_store FOLDER [TEST OF find]...
all_servers_store() {
  local machine
  for machine in "${SERVERS[@]}"; do on "$machine" find "/var/lib/slotkeeper/store/$1" -type f "${@:2}" | grep . || return; done
  holds '[.copies[].state] == ["complete", "complete", "complete"]' store status
}

each_server_keeps_a_copy_of_a_large_folder() {
  as alice sh -ec 'mkdir project; head -c 2M /dev/urandom >project/big; slotkeeper run --dir project -- test -s big' &&
    await 120 all_servers_store queues -size +10k && follow 'Leave room for the store' && grep replicated printed
}

a_new_sandbox_is_refused_while_work_runs() {
  as alice slotkeeper submit long --on worker-1 -- sleep 7777 && await 120 pgrep -fx 'sleep 7777' || return
  refused 'stops all work' on worker-1 "${AS_OWNER[@]}" && on worker-1 slotkeeper-setup worker --allow-commands &&
    pgrep -G "$(on worker-1 id -g slotkeeper-work)" -fx 'sleep 7777' || return
  as alice slotkeeper jobs cancel long --yes && await 120 holds 'length == 0' allocations list
}

work_runs_as_its_owner() {
  follow 'Run work as its owner' && as alice slotkeeper wait job mine --timeout 2m &&
    [[ $(stat --format %U /data/alice/id.txt) == alice && $(</data/alice/id.txt) == alice ]]
}

a_second_person_of_the_queue_has_his_own_user_groups_and_home() {
  as admin slotkeeper invite user bob --queue research | as bob slotkeeper login &&
    as bob slotkeeper run --chdir /data/bob -- sh -c 'id -Gn >groups; touch ~/mine' || return
  [[ $(stat --format %U /data/bob/groups /home/bob/mine | xargs) == 'bob bob' && $(</data/bob/groups) == 'bob research' ]]
}

one_person_cannot_write_the_files_of_the_other() {
  refused 'Permission denied' as bob slotkeeper run -- sh -c 'echo bob >/data/alice/id.txt' &&
    refused 'Permission denied' as alice slotkeeper run --chdir /data/bob -- touch new || return
  as bob slotkeeper submit other --stdout /data/alice/id.txt -- echo bob &&
    refused 'failed' as bob slotkeeper wait job other --timeout 2m && [[ $(</data/alice/id.txt) == alice ]]
}

each_person_lists_their_own_jobs() {
  as bob slotkeeper jobs list --mine >printed && grep -w other printed && ! grep -w hello printed
}

# run_with_token NAME OPTION...: under a new token of the queue, work would create /data/open/NAME.
run_with_token() {
  as admin slotkeeper tokens create "$1" --role tenant --queue research "${@:2}" >"$1.token" || return
  SLOTKEEPER_TOKEN_FILE=$1.token SLOTKEEPER_TLS_CA=/run/machines/server-1/root/var/lib/slotkeeper/tls/ca.pem SLOTKEEPER_TIMEOUT=60s \
    slotkeeper --servers https://10.0.0.1:7400 run -- touch "/data/open/$1"
}

a_token_needs_a_user_who_is_a_person() {
  install -d -m 1777 /data/open
  run_with_token of-carol --user carol && refused 'user' run_with_token carol && refused 'root' run_with_token of-root --user root &&
    refused 'system|uid|user id' run_with_token of-daemon --user daemon && [[ $(stat --format '%n %U' /data/open/*) == '/data/open/of-carol carol' ]]
}

a_team_gets_a_guarantee_and_a_worker_is_drained() {
  follow 'Share it between teams' && follow 'Keep it running' && grep -w alice printed && await 120 is_whole
}

the_backup_is_whole_and_the_copy_of_the_ca_is_private() {
  follow 'Back it up' && as admin slotkeeper inspect cluster.backup &&
    [[ $(on server-1 stat --format %a slotkeeper-ca.tar) == 600 ]] &&
    on server-1 tar -xOf slotkeeper-ca.tar ca-key.pem | grep -q 'PRIVATE KEY'
}

is_ready() { curl --silent --fail --cacert /run/machines/server-1/root/var/lib/slotkeeper/tls/ca.pem "https://10.0.0.${1#*-}:7400/readyz"; }

# has_squares FOLDER
has_squares() {
  local task
  grep -x 'squaring 7' printed || return
  for task in {0..19}; do [[ $(<"/home/alice/$1/results/$task/result.txt") == $((task * task)) ]] || return; done
}

the_guide_to_a_first_job_works_on_this_cluster() {
  follow_first_job first 'Run a command' 'Submit a folder' 'Fetch the results' && has_squares first
}

# Without the agents, only the other two servers can have the results.
the_results_outlive_the_leader_with_its_store_and_both_workers() {
  local leader machine status=0
  leader=$(holds '.members[] | select(.state == "leader") | .api_addr | split(":")[0] | split(".")[3] | tonumber' members list) || return
  leader=server-$leader
  for machine in "${WORKERS[@]}"; do on "$machine" systemctl stop slotkeeper-agent || status=1; done
  on "$leader" sh -ec 'pid=$(systemctl show --value --property MainPID slotkeeper-server); [ "$pid" -gt 0 ]; kill -KILL "$pid"
    systemctl stop slotkeeper-server; rm -r /var/lib/slotkeeper/store' &&
    follow_first_job again 'Fetch the results' && has_squares again || status=1

  on "$leader" systemctl start slotkeeper-server || status=1
  for machine in "${WORKERS[@]}"; do on "$machine" systemctl start slotkeeper-agent || status=1; done
  await 120 is_ready "$leader" && await 120 is_whole && ((status == 0))
}

the_lost_copy_is_refilled() { await 120 all_servers_store jobs -path '*/squares@*'; }

each_unit_is_enabled_and_restarts_without_an_invitation() {
  local machine
  for machine in "${SERVERS[@]}"; do
    on "$machine" systemctl is-enabled slotkeeper-server && on "$machine" systemctl restart slotkeeper-server &&
      await 120 is_ready "$machine" || return
  done
  for machine in "${WORKERS[@]}"; do
    on "$machine" systemctl is-enabled slotkeeper-agent && on "$machine" systemctl restart slotkeeper-{supervisor,agent} &&
      on "$machine" systemctl reload slotkeeper-agent && as alice slotkeeper run --on "$machine" -- true || return
  done
  on server-1 test ! -e /var/lib/slotkeeper/admin.invite && await 120 is_whole
}

state_of() { on "$1" sh -c 'systemctl show --property MainPID "slotkeeper-*" | sort; md5sum /etc/slotkeeper/*/* /etc/systemd/system/slotkeeper-*/*'; }

a_package_upgrade_and_the_same_command_change_nothing() {
  state_of worker-1 >before
  on worker-1 dpkg --force-unsafe-io --install /opt/test/slotkeeper_*-2_*.deb && on worker-1 "${AS_OWNER[@]}" &&
    state_of worker-1 | diff before - && ! on worker-1 dpkg-query --showformat '${Conffiles}' --show slotkeeper | grep toml
}

an_edited_file_is_never_replaced() {
  on worker-1 sh -c "echo 'labels = { zone = \"a\" }' >>$CONFIG; echo '# mine' >>/etc/slotkeeper/server/server.toml"
  state_of worker-1 >before
  on worker-1 "${AS_OWNER[@]}" && refused 'agent.toml was edited' on worker-1 slotkeeper-setup worker &&
    refused 'server.toml was edited' on worker-1 slotkeeper-setup server --init && state_of worker-1 | diff before -
}

wrong_options_are_refused() {
  refused 'paste it' on server-3 slotkeeper-setup worker sk-invite-1/worker/x &&
    refused 'no invitation' on server-3 slotkeeper-setup worker &&
    refused 'needs --allow-commands' on server-3 slotkeeper-setup worker --as-owner &&
    refused 'not a folder' on server-3 slotkeeper-setup worker --shared /missing &&
    refused 'cannot see' on server-3 slotkeeper-setup worker --shared /tmp &&
    refused 'without a port' on server-3 slotkeeper-setup worker --address 10.0.0.3:7400 &&
    refused 'slotkeeper invite server' on server-3 slotkeeper-setup server --join 10.0.0.1:7400 &&
    refused 'joined already' on server-3 slotkeeper-setup server --replace 1 &&
    refused 'takes replicated' on server-3 slotkeeper-setup server --store replica &&
    refused 'cannot write' on server-3 slotkeeper-setup server --store /srv
}

# fails_to_join TEXT UNIT ARGUMENT...: on the machine with the other role. It leaves neither a unit nor the invitation.
fails_to_join() {
  local machine=server-3
  [[ $2 == agent ]] || machine=worker-2
  refused "$1" on "$machine" slotkeeper-setup "${@:3}" && [[ $(on "$machine" ls /run/slotkeeper-setup) == lock ]] &&
    ! on "$machine" systemctl is-enabled "slotkeeper-$2" && on "$machine" systemctl is-active "slotkeeper-$2" | grep -xE 'inactive|failed'
}

a_bad_invitation_fails_with_the_programs_message() {
  grep /server/ invitations | head -c 90 | fails_to_join 'cut off' server server &&
    grep /worker/ invitations | head -c 90 | fails_to_join 'cut off' agent worker &&
    grep /worker/ invitations | fails_to_join 'worker-1' agent worker --id worker-1
}

after_that_an_invitation_pasted_into_a_terminal_works() {
  grep /worker/ invitations | on server-3 script --quiet --return --command 'slotkeeper-setup worker --id extra' /dev/null &&
    holds '.state == "active"' task-managers get extra
}

init_on_a_member_founds_no_second_cluster() {
  on server-2 slotkeeper-setup server --init --store replicated >printed && [[ ! -s printed ]] &&
    as admin slotkeeper jobs get hello && await 120 holds '[.members[] | select(.lag == 0)] | length == 3' members list
}

a_second_init_replaces_an_invitation_that_was_lost() {
  on worker-2 slotkeeper-setup server --init --address worker-2 >/dev/null && on worker-2 slotkeeper-setup server --init >printed &&
    on worker-2 slotkeeper login <printed && on worker-2 slotkeeper members list | grep worker-2:7400
}

# By now worker-2 also leads a cluster of its own.
a_foreign_invitation_fails_and_the_machine_stays_in_its_cluster() {
  on worker-2 slotkeeper invite server >foreign && refused 'another cluster' on server-2 slotkeeper-setup server <foreign &&
    await 120 is_ready server-2 && on server-2 grep -x 'store = "replicated"' /etc/slotkeeper/server/server.toml || return
  on worker-2 slotkeeper invite worker >foreign && refused 'another cluster' on worker-1 "${AS_OWNER[@]}" <foreign &&
    as alice slotkeeper run --on worker-1 -- true
}

a_worker_reaches_a_server_under_a_further_name() {
  on server-1 slotkeeper-setup server --tls-name front && on server-3 sh -c 'echo 10.0.0.1 front >>/etc/hosts' &&
    on server-3 slotkeeper-setup worker --servers front:7400 &&
    [[ $(on server-3 cat /var/lib/slotkeeper-agent/credentials/servers) == front:7400 ]]
}

a_server_moves_and_is_replaced_with_options_for_one_start() {
  local old setup=(on server-2 slotkeeper-setup server --address 10.0.0.12)
  on server-2 ip address add 10.0.0.12/24 dev eth0 && refused 'add --moved' "${setup[@]}" && "${setup[@]}" --moved &&
    await 120 holds 'any(.members[]; .api_addr == "10.0.0.12:7400")' members list || return

  old=$(holds '.members[] | select(.api_addr == "10.0.0.12:7400") | .node_id' members list)
  on server-2 sh -c 'systemctl stop slotkeeper-server && rm -r /var/lib/slotkeeper' &&
    grep /server/ invitations | "${setup[@]}" --replace "$old" &&
    holds "[.members[] | .role == \"voter\" and .node_id != $old] == [true, true, true]" members list &&
    await 120 all_servers_store jobs -path '*/squares@*' &&
    ! on server-2 systemctl cat slotkeeper-server | grep -E 'SLOTKEEPER_(MOVED|REPLACE)'
}

exec 3>&1
set -e
trap 'echo "failed: $BASH_COMMAND"; cat await.log; journalctl --output cat --lines 20' EXIT
prepare
set +e
trap - EXIT

check ten_commands_make_three_servers_two_workers_and_a_user
((wrong == 0)) || exit "$wrong"
check the_user_runs_a_job
check her_work_has_the_same_user_on_both_workers
check no_machine_keeps_an_invitation
check the_next_step_sets_keep_for
check each_server_keeps_a_copy_of_a_large_folder
check a_new_sandbox_is_refused_while_work_runs
check work_runs_as_its_owner
check a_second_person_of_the_queue_has_his_own_user_groups_and_home
check one_person_cannot_write_the_files_of_the_other
check each_person_lists_their_own_jobs
check a_token_needs_a_user_who_is_a_person
check a_team_gets_a_guarantee_and_a_worker_is_drained
check the_backup_is_whole_and_the_copy_of_the_ca_is_private
check the_guide_to_a_first_job_works_on_this_cluster
check the_results_outlive_the_leader_with_its_store_and_both_workers
check the_lost_copy_is_refilled
check each_unit_is_enabled_and_restarts_without_an_invitation
check a_package_upgrade_and_the_same_command_change_nothing
check an_edited_file_is_never_replaced
check wrong_options_are_refused
check a_bad_invitation_fails_with_the_programs_message
check after_that_an_invitation_pasted_into_a_terminal_works
check init_on_a_member_founds_no_second_cluster
check a_second_init_replaces_an_invitation_that_was_lost
check a_foreign_invitation_fails_and_the_machine_stays_in_its_cluster
check a_worker_reaches_a_server_under_a_further_name
check a_server_moves_and_is_replaced_with_options_for_one_start
exit "$wrong"
