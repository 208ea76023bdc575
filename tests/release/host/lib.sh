# shellcheck shell=bash
#
# Sourced on the test host: waiting and judging.

[[ $(</etc/hostname) == test-host ]] || { echo "run this through tests/release/host/run"; exit 100; }

# await SECONDS COMMAND...
await() {
  local end=$((SECONDS + $1))
  until "${@:2}" >await.log 2>&1; do
    ((SECONDS < end)) || return 1
    sleep 0.5
  done
}

# refused TEXT COMMAND...: the command fails, and its output matches the text.
refused() {
  local output status=0
  output=$("${@:2}" 2>&1) || status=$?
  echo "$output"
  ((status != 0)) && grep -qiE -- "$1" <<<"$output"
}

wrong=0

# check FUNCTION: its name says what must hold. The test defines `show_logs`.
check() {
  if "$1" >last.log 2>&1; then
    echo "right: $1 ($SECONDS s)"
  else
    echo "WRONG: $1"
    tail -n 5 last.log
    show_logs
    wrong=$((wrong + 1))
  fi
}
