# shellcheck shell=bash
#
# One session of a CLI and an agent with a cluster: every verb that talks to servers. Sourced by tests/release/upgrade/run.
#
# Each step checks its exit status and adds its JSON output to the transcript, RUN/transcript.

cli() { "$CLIENT" --servers "${ONLY:-$(api 1),$(api 2),$(api 3)}" --timeout 30s --yes "$@"; }

# Adds the JSON on standard input to the transcript under the name $1.
record() { jq --slurp --compact-output --arg name "$1" '{($name): .}' >>"$RUN/transcript"; }

# step STATUS ARGUMENT...: leaves the output in RUN/out. A refusal is recorded with its problem code.
step() {
  local status=0
  STEP=$((STEP + 1))
  cli --output json "${@:2}" >"$RUN/out" 2>"$RUN/err" || status=$?
  [ "$status" = "$1" ] || fail "'${*:2}' ended with $status in place of $1 in ${RUN##*/}: $(cat "$RUN/err")"
  { cat "$RUN/out"; sed -n -E 's/^error: .*\(([a-z_]+)\)$/"\1"/p' "$RUN/err"; } | record "step $STEP, $2"
}

# shows FILTER ARGUMENT...: true if the verb's JSON passes the jq filter.
shows() { cli --output json "${@:2}" | jq --exit-status "$1"; }

start_agent() {
  local hook
  mkdir "$RUN/hooks"
  # The hook writes its variables and its standard input to a file.
  cat >"$RUN/hook" <<'HOOK'
file=$1/$2-$SLOTKEEPER_FENCING_TOKEN
jq '{input: ., variables: (env | with_entries(select(.key | startswith("SLOTKEEPER_"))))}' >"$file.partial"
mv "$file.partial" "$file"
HOOK
  hook="sh '$RUN/hook' '$RUN/hooks'"
  "$CLIENT" agent --servers "$(api 1),$(api 2),$(api 3)" --id tm-1 --slots 4 --total-profile cpu=4,heap=4GiB --label zone=a \
    --on-start "$hook start" --on-stop "$hook stop" 2>"$RUN/agent.log" &
  AGENT=$!
  await "the agent registers" cli task-managers get tm-1
}

# hook_runs start|stop FENCING_TOKEN
hook_runs() {
  await "the $1 hook of token $2 runs in ${RUN##*/}" test -f "$RUN/hooks/$1-$2"
  record "$1 hook $2" <"$RUN/hooks/$1-$2"
}

# work_runs JOB FENCING_TOKEN
work_runs() {
  hook_runs start "$2"
  await "the agent confirms token $2" shows ".allocations[] | select(.fencing_token == $2) | .state == \"active\"" jobs get "$1"
}

settings_queues_and_jobs() {
  step 0 settings set heartbeat_timeout=1m
  step 0 settings get
  step 1 settings set strategy=no_such_strategy
  step 0 queues put batch --maximum slots=3,cpu=8
  step 0 queues put spare --state stopped
  step 0 queues list
  step 0 queues delete spare
  step 1 queues get spare
  step 0 jobs put count --queue batch --priority 2 --job-master-id jm-1 --lease 1h
  step 0 jobs heartbeat count --job-master-id jm-1
  step 1 jobs heartbeat count --job-master-id jm-2
  step 1 queues delete batch
  step 1 jobs get missing
  step 2 jobs get
}

allocations() {
  local id
  step 0 alloc count --plan --profile cpu=1
  step 0 alloc count --profile cpu=1.5,heap=1GiB --constraint zone=a --idempotency-key first
  id=$(jq --raw-output '.allocations[0].allocation_id' "$RUN/out")
  work_runs count 1
  step 0 alloc count --profile cpu=1.5,heap=1GiB --constraint zone=a --idempotency-key first
  step 1 alloc count --slots 9
  step 0 alloc count --constraint zone=b --mode best-effort
  step 0 jobs get count
  step 0 queues get batch
  step 0 task-managers get tm-1
  step 0 release count "$id"
  hook_runs stop 1
}

requirements() {
  step 0 requirements put count --name unmet --desired 1 --constraint zone=b
  step 0 requirements get count
  step 0 requirements clear count
  cli requirements put count --name work --desired 1 >/dev/null 2>&1
  work_runs count 2
  step 0 requirements get count
  step 0 jobs list
}

# The agent keeps the work of token 2 running through all of this.
membership() {
  local id
  step 0 transfer-leadership --to 2
  step 0 members list
  ONLY=$(api 2) step 0 status
  start_server 4 --join "$(api 2)"
  await "the learner catches up" shows '.members[3].lag == 0' members list
  step 0 members add --api-addr "$(api 4)" --peer-addr "$(peer 4)"
  id=$(jq .node_id "$RUN/out")
  await "the learner is promoted" cli members promote "$id"
  step 0 members promote "$id"
  step 0 members remove "$id"
  step 1 members promote 9
  [ ! -e "$RUN/hooks/stop-2" ] || fail "the agent stopped its work in ${RUN##*/}"
}

task_managers() {
  await "the new leader hears the agent" shows .last_heartbeat_ago_ms task-managers get tm-1
  step 0 task-managers cordon tm-1
  step 0 task-managers list
  step 0 task-managers uncordon tm-1
  step 0 task-managers drain tm-1 --deadline 1h
  step 0 task-managers get tm-1
  step 0 task-managers uncordon tm-1
  kill -TERM "$AGENT"
  hook_runs stop 2
  wait "$AGENT" || fail "the agent ended with status $? in ${RUN##*/}"
  step 0 jobs delete count
  step 0 jobs get count
  curl --silent --fail --noproxy '*' --output /dev/null --header 'content-type: application/json' \
    --data '{"task_manager_id": "tm-2", "session_id": "s", "address": "a:1", "slots": 1}' "http://$(api 1)/v1/task-managers"
  step 0 task-managers remove tm-2
}

tables() {
  local verb
  for verb in status "task-managers list" "jobs list" "queues list" "settings get" "members list"; do
    # shellcheck disable=SC2086
    [ -n "$(cli $verb)" ] || fail "'$verb' prints no table in ${RUN##*/}"
  done
}

# Records the name and type of each metric, and the names of its labels. A counter's series end in `_total`, with or without that
# suffix in its TYPE line.
metrics() {
  local number
  for number in 1 2 3; do get "$number" /metrics; done | jq --raw-input --null-input '[inputs |
    (capture("^# TYPE (?<key>[^ ]+) (?<value>.+)") | if .value == "counter" then .key |= rtrimstr("_total") + "_total" else . end),
    (capture("^(?<name>[a-z0-9_]+)[{](?<labels>.*)") | {key: "\(.name) by \(.labels | scan("([a-z_]+)=\"")[0])", value: true})
    ] | from_entries' | record metrics
}

# session NAME CLIENT_PROGRAM SERVER_PROGRAM
session() {
  local status=0
  CLIENT=$2 STEP=0
  start_cluster "$1" "$3"
  await "server 1 leads" cli transfer-leadership --to 1
  settings_queues_and_jobs
  start_agent
  allocations
  requirements
  membership
  tables
  task_managers
  cli --output json bench --clients 2 --task-managers 2 --warm-up 0s --duration 1s 2>"$RUN/err" | record bench
  metrics
  kill_children
  "$CLIENT" --servers "$(api 1)" --timeout 200ms jobs list 2>/dev/null || status=$?
  [ "$status" = 3 ] || fail "a verb without servers ended with $status in place of 3 in $1"
}
