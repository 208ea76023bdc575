# shellcheck shell=bash disable=SC2034
#
# The target `compose`: the cluster that docker/compose-up started, with its containers as servers.
#
# To be sourced by chaos/scenario. Promises: whatever it stopped, paused or cut is started, unpaused and healed again at the end,
# also after a failure. For a run with a store or clocks (machines.sh), it replaces the servers' containers by those of chaos/compose.yml,
# and by plain ones at the end. They keep their volumes, image, ports, memory limit and log filter. The cluster's store moves to the
# run's shared folder, and back.
# Needs: a Docker engine on this machine (not a remote one), the running compose project SLOTKEEPER_PROJECT; root for cuts,
# which are made from outside, in the container's network namespace.

# shellcheck source=docker/engine.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../docker/engine.sh"

TARGET_NEEDS=(http)
SERVER_CONTAINERS=([1]="" [2]="" [3]="")
SERVER_URLS=([1]="" [2]="" [3]="")
RESTARTS_BEFORE=
# The settings of docker-compose.yml with which the servers were found.
COMPOSE_SETTINGS=()
# The kind of store to return to; empty if the run leaves the store alone.
STORE_BEFORE=
MOVE_SECONDS=180
# Longer than any single call of the engine should take.
ENGINE_SECONDS=60

engine() { timeout "$ENGINE_SECONDS" docker "$@"; }

inspect() { engine inspect --format "$2" "${SERVER_CONTAINERS[$1]}"; }

server_url() { echo "${SERVER_URLS[$1]}"; }
server_ip() { inspect "$1" '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}' | awk '{ print $1 }'; }
# The API address that server $1 advertises.
server_address() { echo "server-$1:7400"; }

machines_seen_at() { echo /chaos; }

# The number of the server with API address $1, which inside the project is its host name.
server_of() {
  [[ $1 =~ server-([1-3])(:|$) ]] && echo "${BASH_REMATCH[1]}"
}

servers_list() { echo "$(server_url 1),$(server_url 2),$(server_url 3)"; }

# What stands before a command so that it runs where clients are: the published ports are on this machine's loopback.
CLIENT_PREFIX=(env)

in_net() {
  local number=$1 pid
  shift
  pid=$(inspect "$number" '{{.State.Pid}}')
  [ "$pid" -gt 0 ] && nsenter --target "$pid" --net "$@"
}

find_url() {
  local address
  address=$(engine port "${SERVER_CONTAINERS[$1]}" 7400/tcp | awk 'NR == 1')
  [ -n "$address" ] && SERVER_URLS[$1]="http://$address"
}

# How often the engine has restarted each container of the project by itself.
restarts() {
  local container
  for container in $(containers_of_project); do
    engine inspect --format '{{.Name}} {{.RestartCount}}' "$container"
  done
}

find_servers() {
  local number
  for number in "${SERVERS_ALL[@]}"; do
    SERVER_CONTAINERS[number]=$(container_of "server-$number")
    [ -n "${SERVER_CONTAINERS[$number]}" ] ||
      invalid "the compose project $SLOTKEEPER_PROJECT has no container server-$number; docker/compose-up starts it"
    [ "$(inspect "$number" '{{.State.Status}}')" = running ] || invalid "the container server-$number does not run"
    find_url "$number" || invalid "the container server-$number publishes no API port"
  done
}

# Replaces the servers' containers. The arguments are further options of compose.
replace_servers() (
  local project=(--project-name "$SLOTKEEPER_PROJECT" --file "$TOP/docker-compose.yml" "$@") services=("${SERVERS_ALL[@]/#/server-}")
  export "${COMPOSE_SETTINGS[@]}" CHAOS_MACHINES="$RUN_FOLDER/machines"
  exec >>"$RUN_FOLDER/compose.log" 2>&1
  compose "${project[@]}" rm --stop --force "${services[@]}" && compose "${project[@]}" up --detach --no-build "${services[@]}"
)

# Prints the kind of the cluster's store, or `off`; fails while the store is away or moving.
store_kind() { ask 1 /v1/store | jq --raw-output 'select(.available or (.configured | not)) | .kind // "off"' | grep .; }

store_is() { [ "$(store_kind)" = "$1" ]; }

equip_servers() {
  local number
  await "$START_SECONDS" whole || invalid "the cluster is not whole before its servers are replaced"
  COMPOSE_SETTINGS=(
    "$(inspect 1 'SLOTKEEPER_IMAGE={{.Config.Image}}')"
    "$(inspect 1 'SLOTKEEPER_MEMORY_LIMIT={{.HostConfig.Memory}}')"
    "$(inspect 1 '{{range .Config.Env}}{{println .}}{{end}}' | grep '^SLOTKEEPER_LOG=')"
  )
  for number in "${SERVERS_ALL[@]}"; do COMPOSE_SETTINGS+=("SLOTKEEPER_PORT_$number=${SERVER_URLS[$number]##*:}"); done
  if [ -d "$RUN_FOLDER/machines/store" ]; then
    STORE_BEFORE=$(await "$START_SECONDS" store_kind) || invalid "the cluster's store is not available"
    [[ $STORE_BEFORE =~ ^(replicated|off)$ ]] || invalid "the cluster has a shared store already"
  fi

  note "replace the servers' containers by those of chaos/compose.yml"
  at_end restore_servers
  replace_servers --file "$TOP/chaos/compose.yml" || invalid "the containers cannot be replaced: $(tail -n 1 "$RUN_FOLDER/compose.log")"
  find_servers
  [ -z "$STORE_BEFORE" ] || await "$MOVE_SECONDS" store_is_used || invalid "the store has not moved to the shared folder"
}

# The cluster has recorded the run's folder, so plain servers would go on looking for it.
restore_store() {
  local number
  for number in "${SERVERS_ALL[@]}"; do
    mount_store "$number"
    echo "SLOTKEEPER_STORE=$STORE_BEFORE" >"$RUN_FOLDER/machines/environment-$number"
  done
  replace_servers --file "$TOP/chaos/compose.yml" && await "$MOVE_SECONDS" store_is "$STORE_BEFORE"
}

restore_servers() {
  if [ -n "$STORE_BEFORE" ] && ! restore_store; then
    RUN_KEEP=yes
    say "the store is still in $RUN_FOLDER; run docker/compose-up once 'slotkeeper store status' no longer shows a folder"
    return
  fi
  if ! replace_servers || ! await "$START_SECONDS" whole; then say "the plain servers are not back; run docker/compose-up"; fi
}

target_open() {
  engine_answers || invalid "no Docker engine answers"
  find_servers
  [ ! -d "$RUN_FOLDER/machines" ] || equip_servers
  at_end target_clean_up
  RESTARTS_BEFORE=$(restarts)
}

server_start() { engine start "${SERVER_CONTAINERS[$1]}" >/dev/null && find_url "$1"; }

server_gone() { [ "$(inspect "$1" '{{.State.Running}}')" = false ]; }

# Names the present life of server $1: it differs after a restart.
server_life() { inspect "$1" '{{.State.StartedAt}}'; }

server_kill() {
  engine kill --signal KILL "${SERVER_CONTAINERS[$1]}" >/dev/null || return 1
  await 10 server_gone "$1"
}

# Asks server $1 to end and waits $2 seconds for it; fails when the engine had to kill it. Sets EXIT_STATUS to the status with which it ended.
server_terminate() {
  engine stop --time "$2" "${SERVER_CONTAINERS[$1]}" >/dev/null || return 1
  EXIT_STATUS=$(inspect "$1" '{{.State.ExitCode}}')
  [ "$EXIT_STATUS" != 137 ]
}

server_log() { engine logs "${SERVER_CONTAINERS[$1]}" 2>&1; }

# Prints the last line of the log of server $1.
last_words() { engine logs --tail 1 "${SERVER_CONTAINERS[$1]}" 2>&1; }

server_freeze() { engine pause "${SERVER_CONTAINERS[$1]}" >/dev/null; }
server_thaw() { engine unpause "${SERVER_CONTAINERS[$1]}" >/dev/null; }
server_frozen() { [ "$(inspect "$1" '{{.State.Paused}}')" = true ]; }

# Prints what ended without being told to; prints nothing when all is as it should be.
unexpected_ends() {
  local number
  for number in "${SERVERS_ALL[@]}"; do
    ! server_gone "$number" || echo "server-$number"
  done
  # A container that was stopped and started on purpose has its count at zero again; only what grew counts.
  join <(sort <<<"$RESTARTS_BEFORE") <(restarts | sort) | awk '$3 > $2 { print $1 " (restarted by the engine)" }'
}

target_clean_up() {
  local number
  heal_cuts
  for number in "${SERVERS_ALL[@]}"; do
    [ -n "${SERVER_CONTAINERS[$number]}" ] || continue
    ! server_frozen "$number" || server_thaw "$number"
    ! server_gone "$number" || server_start "$number"
    [ "$OUTCOME" = PASS ] || engine logs --tail 5000 "${SERVER_CONTAINERS[$number]}" >"$RUN_FOLDER/server-$number.log" 2>&1
  done
}
