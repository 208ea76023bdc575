# shellcheck shell=bash
#
# The scenarios in which a leader lives but is unfit to lead. scenarios.sh describes the functions of a scenario.
#
# To be sourced by chaos/scenario after scenarios.sh. chaos/methods.md lists the checks.

UNFIT_SCENARIOS=(blocked-ports blocked-api blocked-peer lost-store wrong-clock shared-fault)
SCENARIOS+=("${UNFIT_SCENARIOS[@]}")
API_PORT=7400
PEER_PORT=7401
# A server counts as without the store after 8 s, and as having it again after 15 s.
STORE_SECONDS=15
CLOCK_JUMP_SECONDS=$((2 * 365 * 86400))
SHARED_TERMS_MAX=2
BLOCKED_PORTS=()
HANDOVERS_BEFORE=
TERM_BEFORE=

# How often the victim has logged that it hands over.
handovers() { server_log "$VICTIM" | grep -c 'unfit to lead, and hands over' || true; }

choose_fit_leader() {
  await "$HEAL_SECONDS" has_no_alarm || invalid "there is an alarm before the fault: $(fault_alarms)"
  choose_leader
  HANDOVERS_BEFORE=$(handovers)
}

# $1 is how many more seconds than usual it may take.
expect_handover() {
  local others limit=$((RECOVERY_SECONDS + ${1:-0}))
  mapfile -t others < <(others_of "$VICTIM")
  await "$limit" lead_without "$VICTIM" "${others[@]}" ||
    violation "the others have not taken over from the unfit server $VICTIM within $limit s"
  [ "$(handovers)" -gt "$HANDOVERS_BEFORE" ] || invalid "server $VICTIM lost an election before it could hand over"
  note "server $VICTIM has handed over"
}

# Prints the alarm in which the leader that server $1 knows names server $2 and the cause $3; fails when there is none.
unfit_alarm() {
  local leader
  leader=$(leader_seen_by "$1" stale) || return 1
  alarms_of "$leader" server_unfit | grep -E "^node [0-9]+ at $(server_address "$2") is unfit to lead: .*$3"
}

# Server $1 must be named with the cause $2.
expect_alarm() {
  local alarm
  alarm=$(await "$RECOVERY_SECONDS" unfit_alarm "$(another_than "$1")" "$1" "$2") || violation "no alarm names server $1 and its $2"
  note "alarm: $alarm"
}

# Prints what all servers say of these faults; fails when one does not answer.
fault_alarms() {
  local number
  for number in "${SERVERS_ALL[@]}"; do
    alarms_of "$number" 'server_unfit|leader_unreachable|store_unavailable|store_not_shared' || return 1
  done
}

has_no_alarm() {
  local alarms
  alarms=$(fault_alarms) && [ -z "$alarms" ]
}

# Asks the servers $1 for a transfer away from server $2. Sets SUCCESSOR.
expect_transfer() {
  local answer term
  term=$(term_seen_by "$2")
  answer=$(cli "$1" transfer-leadership --output json 2>"$RUN_FOLDER/transfer.log") ||
    violation "transfer-leadership fails during the fault: $(paste -s -d ' ' "$RUN_FOLDER/transfer.log")"
  SUCCESSOR=$(server_of "$(jq --raw-output .api_addr <<<"$answer")")
  if [ "$SUCCESSOR" = "$2" ]; then
    [ "$(term_seen_by "$2")" = "$term" ] || invalid "another election crossed the transfer, and server $2 leads again"
    violation "server $2 still leads after transfer-leadership"
  fi
  note "transfer-leadership: from server $2 to server $SUCCESSOR"
}

# At the end of the hold: an alarm names each of the causes $@, and the victim leads neither before nor after a transfer.
expect_victim_passed_over() {
  local cause leader
  for cause in "$@"; do expect_alarm "$VICTIM" "$cause"; done
  leader=$(await "$RECOVERY_SECONDS" leader_seen_by "$(another_than "$VICTIM")" stale) || violation "no server leads"
  [ "$leader" != "$VICTIM" ] || violation "the unfit server $VICTIM leads again"
  expect_transfer "$(servers_list)" "$leader"
  [ "$SUCCESSOR" != "$VICTIM" ] || violation "transfer-leadership chose the unfit server $VICTIM"
}

# The last checks before the verdict.
expect_no_trace_of_fault() {
  await "$RECOVERY_SECONDS" has_no_alarm || violation "an alarm outlasts the healing: $(fault_alarms | paste -s -d ' ')"
  note "the alarms have ended"
  expect_same_task
}

# blocked-ports, blocked-api and blocked-peer: packets to the leader's ports are dropped, also those of clients.

block_victim() {
  BLOCKED_PORTS=("$@")
  note "block port ${*} of server $VICTIM"
  block_ports "$VICTIM" 0.0.0.0/0 "$@" || invalid "the ports cannot be blocked"
  await "$BITE_SECONDS" victim_is_blocked || invalid "the block at server $VICTIM is not as meant"
  expect_handover
}

# True when exactly the chosen ports are closed, and the victim's own connections work.
victim_is_blocked() {
  local port
  for port in "$API_PORT" "$PEER_PORT"; do
    if [[ " ${BLOCKED_PORTS[*]} " == *" $port "* ]]; then
      port_is_blocked "$VICTIM" "$port" || return 1
    else
      port_is_open "$VICTIM" "$port" || return 1
    fi
    connects "$VICTIM" "$(another_than "$VICTIM")" "$port" || return 1
  done
  [ "${BLOCKED_PORTS[0]}" != "$API_PORT" ] || ! ask "$VICTIM" /livez --max-time 1 >/dev/null
}

unblock_victim() {
  local port
  note "open the ports of server $VICTIM"
  heal_cuts
  for port in "${BLOCKED_PORTS[@]}"; do
    await "$BITE_SECONDS" port_is_open "$VICTIM" "$port" || invalid "port $port of server $VICTIM stays closed"
  done
}

needs_blocked_ports() { echo nft; }

inject_blocked_ports() {
  start_writer
  choose_fit_leader
  block_victim "$API_PORT" "$PEER_PORT"
  report_write_gap
}

holds_blocked_ports() { await "$BITE_SECONDS" victim_is_blocked; }
check_blocked_ports() { expect_victim_passed_over "API port" "peer port"; }
heal_blocked_ports() { unblock_victim; }

needs_blocked_api() { echo nft; }
inject_blocked_api() { choose_fit_leader; block_victim "$API_PORT"; }
holds_blocked_api() { holds_blocked_ports; }
check_blocked_api() { expect_victim_passed_over "API port"; }
heal_blocked_api() { unblock_victim; }

needs_blocked_peer() { echo nft; }
inject_blocked_peer() { choose_fit_leader; block_victim "$PEER_PORT"; }
holds_blocked_peer() { holds_blocked_ports; }
check_blocked_peer() { expect_victim_passed_over "peer port"; }
heal_blocked_peer() { unblock_victim; }

# lost-store: only the leader loses the shared store.

needs_lost_store() { :; }
equip_lost_store() { equip_with_store; }

inject_lost_store() {
  await "$BITE_SECONDS" store_is_used || invalid "the servers do not use the store"
  choose_fit_leader
  note "take the store from server $VICTIM"
  unmount_store "$VICTIM"
  await "$BITE_SECONDS" holds_lost_store || invalid "server $VICTIM still has the store, or another one lacks it too"
  expect_handover "$STORE_SECONDS"
}

holds_lost_store() {
  local other
  for other in $(others_of "$VICTIM"); do ! lacks_store "$other" || return 1; done
  lacks_store "$VICTIM"
}

check_lost_store() { expect_victim_passed_over store; }

heal_lost_store() {
  note "give the store back to server $VICTIM"
  mount_store "$VICTIM"
}

# wrong-clock: only the leader's wall clock jumps two years ahead, and back after the hold.

needs_wrong_clock() { echo faketime; }
equip_wrong_clock() { equip_with_clocks; }

inject_wrong_clock() {
  choose_fit_leader
  note "set the clock of server $VICTIM two years ahead"
  set_clock "$VICTIM" "$CLOCK_JUMP_SECONDS"
  await "$BITE_SECONDS" holds_wrong_clock || invalid "the clock of server $VICTIM has not jumped, or another one has too"
  expect_handover
}

holds_wrong_clock() {
  local other
  for other in $(others_of "$VICTIM"); do clock_is_ahead "$other" 0 || return 1; done
  clock_is_ahead "$VICTIM" "$CLOCK_JUMP_SECONDS"
}

check_wrong_clock() { expect_victim_passed_over clock; }

heal_wrong_clock() {
  note "set the clock of server $VICTIM right"
  set_clock "$VICTIM" 0
}

# shared-fault: no server has the store or reaches the API port of another; clients reach all.

needs_shared_fault() { echo nft; }
equip_shared_fault() { equip_with_store; }

inject_shared_fault() {
  local number
  await "$BITE_SECONDS" store_is_used || invalid "the servers do not use the store"
  choose_fit_leader
  TERM_BEFORE=$(term_seen_by "$VICTIM")
  note "take the store from all servers, and block their API ports for each other"
  # The leader comes last, so that it never has a fault alone.
  for number in $(others_of "$VICTIM") "$VICTIM"; do
    unmount_store "$number"
    block_ports "$number" "$(addresses_of_others "$number")" "$API_PORT" || invalid "the ports cannot be blocked"
  done
  await "$BITE_SECONDS" holds_shared_fault || invalid "not every server has both faults and answers clients"
}

holds_shared_fault() {
  local number
  for number in "${SERVERS_ALL[@]}"; do lacks_store "$number" && port_is_blocked "$number" "$API_PORT" || return 1; done
}

check_shared_fault() {
  local number leader terms
  leader=$(await "$RECOVERY_SECONDS" leader_seen_by "$VICTIM" stale) || violation "no server leads"
  terms=$(term_seen_by "$leader")
  terms=$((terms - TERM_BEFORE))
  note "the term grew by $terms during the shared fault"
  [ "$terms" -le "$SHARED_TERMS_MAX" ] || violation "leadership circles: $terms new terms, where $SHARED_TERMS_MAX are allowed"
  for number in "${SERVERS_ALL[@]}"; do expect_alarm "$number" "API port"; done
  # Through a follower alone, which cannot forward the request.
  expect_transfer "$(server_url "$(another_than "$leader")")" "$leader"
}

heal_shared_fault() {
  local number
  note "give the store back to all servers, and open their ports"
  for number in "${SERVERS_ALL[@]}"; do mount_store "$number"; done
  heal_cuts
}
