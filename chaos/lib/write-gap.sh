# shellcheck shell=bash
#
# Measures the longest time without an acknowledged write, as one long-lived Rust client with default options sees it.
#
# To be sourced by chaos/scenario with task.sh. The load and `slotkeeper bench` have their own ways to find the leader. But
# `jobs resume JOB JOB ...` sends one write after the other through the ordinary client, and prints a line for each.

# They must fit on one command line.
WRITES_MAX=60000
# So many acknowledged writes show that the client is being served.
WRITES_STEADY=20
WRITER_PID=

writes() { wc -l <"$RUN_FOLDER/write-times"; }

has_written() { [ "$(writes)" -ge "$1" ]; }

start_writer() {
  local ids
  mapfile -t ids <<<"$(yes "$TASK_ID" | head -n "$WRITES_MAX")"
  touch "$RUN_FOLDER/write-times"
  at_end end_writer
  exec_slotkeeper "$(servers_list)" jobs resume "${ids[@]}" > >(record_writes) 2>&1 &
  WRITER_PID=$!
  adopt "$WRITER_PID"
  await "$START_SECONDS" has_written "$WRITES_STEADY" || invalid "the measuring client does not write"
}

record_writes() {
  tee "$RUN_FOLDER/writer.log" | jq --raw-input --unbuffered 'select(test("^job [^ ]+ is running")) | now' >>"$RUN_FOLDER/write-times"
}

end_writer() { [ -z "$WRITER_PID" ] || end_process "$WRITER_PID" 5; }

# Waits until the client is served again, so that no gap is still open.
report_write_gap() {
  local gap
  if ! await "$RECOVERY_SECONDS" has_written "$(($(writes) + WRITES_STEADY))"; then
    runs "$WRITER_PID" || invalid "the measuring client has ended early"
    violation "a long-lived client is not served within $RECOVERY_SECONDS s of the handover"
  fi
  end_writer
  gap=$(jq --slurp '[range(1; length) as $at | .[$at] - .[$at - 1]] | max * 1000 | round' "$RUN_FOLDER/write-times")
  note "the longest time without an acknowledged write: $gap ms, among $(writes) writes of one client"
}
