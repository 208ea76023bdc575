# shellcheck shell=bash disable=SC2034
#
# A cluster under load, from its start to the verdict.
#
# To be sourced with run.sh, a target, cluster.sh and scenarios.sh by a script that gives DURATION, CLIENTS, SEED, and NAME and TARGET for
# the outcome. It calls open_cluster, start_load, does something to the cluster, and calls judge. Promises: a load that ends by
# itself, a cluster that is not whole afterwards, and a process that ended without being told to are never a pass.
# Needs: the program CHAOS_BIN.

START_SECONDS=60
# The load must be at work before anything is done to the cluster.
WARM_UP_SECONDS=4
# The load is told to end when the run has seen enough; so long after its time it ends by itself, should the run be gone.
LOAD_SECONDS_BEYOND=900
# How long the load may take to end, and how long the verdict may take.
LOAD_GRACE_SECONDS=210
VERDICT_SECONDS=240
# So long a cluster with a majority may leave all clients without an acknowledged write: they give up a server that is silent after
# five seconds.
SERVED_WITHIN_SECONDS=5
# The load goes on for at least so long with the cluster whole again.
AFTERMATH_SECONDS=3

LOAD_PID=
LOAD_BEGAN=0
VERDICT_PID=

# Whether there is nothing to wait for any more: the cluster is whole, or cannot become so by itself.
settled() { whole || [ -n "$(unexpected_ends)" ]; }

# Waits up to $1 seconds until the cluster is whole; fails at once when it cannot become so by itself. Once is enough: on a busy machine the
# next moment may have another leader.
becomes_whole() { await "$1" settled && [ -z "$(unexpected_ends)" ]; }

# Prints who has ended without being told to, if anybody has.
and_who_ended() {
  local ends
  ends=$(unexpected_ends | paste -s -d ' ')
  [ -z "$ends" ] || echo "; ended without being told to: $ends"
}

# Ends the run if anybody has ended without being told to. Whoever is about to end or start somebody asks first: afterwards it could not be
# told apart from what was asked for.
expect_nobody_ended() {
  local ends
  ends=$(unexpected_ends | paste -s -d ' ')
  [ -z "$ends" ] || violation "ended without being told to: $ends"
}

# Makes the run's folder, and starts or finds the cluster.
open_cluster() {
  open_run
  start_cluster
}

start_cluster() {
  target_open
  await_first_leader
}

await_first_leader() {
  becomes_whole "$START_SECONDS" ||
    invalid "the cluster is not whole within $START_SECONDS s of its start$(and_who_ended)"
}

# $1 is the command that repeats the run.
start_load() {
  AGAIN=$1
  at_end end_clients
  note "load: $CLIENTS clients for at least $DURATION s, seed $SEED"
  "${CLIENT_PREFIX[@]}" "$CHAOS_BIN" workload --servers "$(servers_list)" --duration "$((DURATION + ${HOLD:-0} + LOAD_SECONDS_BEYOND))s" \
    --clients "$CLIENTS" --report "$RUN_FOLDER/report" --seed "$SEED" >"$RUN_FOLDER/workload.log" 2>&1 </dev/null &
  LOAD_PID=$!
  LOAD_BEGAN=$SECONDS
  adopt "$LOAD_PID"
  pause "$WARM_UP_SECONDS"
  runs "$LOAD_PID" || load_ended_early "during its warm-up"
  expect_nobody_ended
}

# Called at the end of the run.
end_clients() {
  local client
  for client in $LOAD_PID $VERDICT_PID; do end_process "$client" 5; done
}

# The load has ended although it should run: that is a violation it saw live, or an invalid run.
load_ended_early() {
  reap "$LOAD_PID"
  tail -n 5 "$RUN_FOLDER/workload.log" >&2
  [ "$EXIT_STATUS" -ne 1 ] || violation "the load saw it live, $1"
  invalid "the load ended $1 with status $EXIT_STATUS"
}

# How many writes the load has seen acknowledged.
acknowledged() { grep -c -E '"kind":"(granted|released)"' "$RUN_FOLDER/report" || true; }

# True when there are more of them than $1.
acknowledged_since() { [ "$(acknowledged)" -gt "$1" ]; }

await_load() {
  local left=$((DURATION - (SECONDS - LOAD_BEGAN)))
  pause "$((left > AFTERMATH_SECONDS ? left : AFTERMATH_SECONDS))"
  runs "$LOAD_PID" || load_ended_early "before it was told to"
  signal TERM "$LOAD_PID"
  await "$LOAD_GRACE_SECONDS" ended "$LOAD_PID" || invalid "the load does not end"
  reap "$LOAD_PID"
  case "$EXIT_STATUS" in
    0) ;;
    1) tail -n 5 "$RUN_FOLDER/workload.log" >&2; violation "the load saw it live" ;;
    *) tail -n 5 "$RUN_FOLDER/workload.log" >&2; invalid "the load ended with status $EXIT_STATUS" ;;
  esac
}

ask_verdict() {
  # The shell waits beside it, not behind it: so it hears at once when the run is interrupted, and has time to remove what it made.
  timeout --foreground "$VERDICT_SECONDS" "${CLIENT_PREFIX[@]}" "$CHAOS_BIN" verdict --servers "$(servers_list)" \
    --report "$RUN_FOLDER/report" >"$RUN_FOLDER/verdict.log" 2>&1 </dev/null &
  VERDICT_PID=$!
  adopt "$VERDICT_PID"
  reap "$VERDICT_PID"
  tail -n 20 "$RUN_FOLDER/verdict.log" >&2
  case "$EXIT_STATUS" in
    0) finish PASS "$NAME on $TARGET, seed $SEED" ;;
    1) violation "the verdict on $NAME" ;;
    *) invalid "the verdict could not be given (status $EXIT_STATUS)" ;;
  esac
}

# Waits until the cluster is whole, lets the load go on for what is left of its time and end.
finish_load() {
  becomes_whole "$HEAL_SECONDS" ||
    violation "the cluster is not whole within $HEAL_SECONDS s after the fault$(and_who_ended)"
  note "the cluster is whole"
  runs "$LOAD_PID" || load_ended_early "before the fault was over"
  await_load
  expect_nobody_ended
}

# Ends the load, and the run with the verdict.
judge() {
  finish_load
  ask_verdict
}
