# shellcheck shell=bash
#
# Runs the steps of a CI tier from a clean clone, without input. Sourced by .ci/run and .ci/full, which set the steps and the counts.
#
#   (no option)   all steps; a failed step does not stop the run
#   --step NAME   one step
#   --list        the names of the steps
#
#   CI_SEED              the seed of all random choices; by default derived from the commit id
#   CI_ACCEPT_NOT_DONE   the checks that this machine may be unable to do; each tier has a default.
#                        Any other such check fails the run. All of them are listed at the end.
#   CI_BUDGET_SECONDS    the time limit of the whole run; by default 85 minutes for .ci/run, and 8 hours for .ci/full
#
# Each line of STEPS is `NAME LIMIT [LANE NICENESS | alone]`, with the limit in seconds. Steps without a lane run in order. The steps
# of a lane run in order in the background, at low priority, and use the processor time that waiting tests leave. A step that is
# `alone` asserts times, so it starts after all lanes have ended.
#
# Needs: bash, git or a source tree, cargo with rustfmt and clippy, root. Installs missing Debian packages and cargo-deny.
# Exit status: 0 all steps passed, 1 one failed or could not be done, 2 usage.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
TOP=$PWD
BUILT="${CARGO_TARGET_DIR:-$TOP/target}"
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
# An incremental build is of no use here, and writes gigabytes.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
export SLOTKEEPER_PROJECT="${SLOTKEEPER_PROJECT:-slotkeeper-ci}"
# Not the default ports, which a developer's cluster may use.
export SLOTKEEPER_PORT_1="${SLOTKEEPER_PORT_1:-27411}" SLOTKEEPER_PORT_2="${SLOTKEEPER_PORT_2:-27412}"
export SLOTKEEPER_PORT_3="${SLOTKEEPER_PORT_3:-27413}"
# The steps write here what they could not do.
export CI_NOT_DONE="${CI_NOT_DONE:-}"
ACCEPTED=",${CI_ACCEPT_NOT_DONE-$MAY_BE_NOT_DONE},"
# The programs that the tests were built with, which also check debug assertions.
export SLOTKEEPER_BIN="$BUILT/debug/slotkeeper" CHAOS_BIN="$BUILT/debug/examples/slotkeeper-chaos" LAB_PROFILE=dev
# A source tree without history gets the seed 1.
COMMIT=$(git rev-parse HEAD 2>/dev/null || echo 0000000)
export CI_SEED="${CI_SEED:-$((16#${COMMIT:0:7} + 1))}"

say() { printf 'ci: %s\n' "$*"; }

# not_done NAME WHY: fails unless the caller accepts it.
not_done() {
  local verdict="not accepted"
  [[ $ACCEPTED != *",$1,"* ]] || verdict=accepted
  say "NOT DONE, $verdict: $1: $2"
  [ -z "$CI_NOT_DONE" ] || printf '%s (%s)\n' "$1: $2" "$verdict" >>"$CI_NOT_DONE"
  [ "$verdict" = accepted ]
}

# shellcheck source=chaos/lib/packages.sh
. chaos/lib/packages.sh
# shellcheck source=.ci/steps.sh
. .ci/steps.sh

# Each step has its own process group, which a signal to the run does not reach.
end_with_steps() {
  local running
  trap - INT TERM
  running=$(jobs -p)
  # shellcheck disable=SC2086
  [ -z "$running" ] || kill $running
  exit 143
}

# run_step NAME LIMIT [NICENESS]: what it came to, and how long it took, goes into the file RESULTS.
run_step() {
  local name=$1 limit=$2 start=$SECONDS state=passed
  say "===== $name"
  [ "$((BUDGET - SECONDS))" -ge "$limit" ] || limit=$((BUDGET > SECONDS ? BUDGET - SECONDS : 1))
  nice -n "${3:-0}" timeout --kill-after 30 "$limit" bash "$TOP/.ci/$TIER" --step "$name" </dev/null &
  wait $! || state="FAILED ($?)"
  printf '%-15s %5d s  %s\n' "$name" $((SECONDS - start)) "$state" >>"$RESULTS"
}

# run_lane LANE: what its steps print goes into a file, so that it stays whole.
run_lane() {
  local name limit lane niceness
  trap end_with_steps INT TERM
  while read -r name limit lane niceness; do
    [ "$lane" != "$1" ] || run_step "$name" "$limit" "$niceness"
  done <<<"$STEPS" >"$LANES/$1" 2>&1
}

say_seed() { say "seed $CI_SEED; repeat it with CI_SEED=$CI_SEED bash .ci/$TIER"; }

run_all() {
  local name limit lane begun='' built=0
  say_seed
  CI_NOT_DONE=$(mktemp)
  RESULTS=$(mktemp)
  LANES=$(mktemp -d)
  trap 'rm -rf "$CI_NOT_DONE" "$RESULTS" "$LANES"' EXIT
  trap end_with_steps INT TERM
  while read -r name limit lane _; do
    case "$lane" in
      '') ;;
      alone)
        wait
        find "$LANES" -type f -exec cat {} \; -delete
        ;;
      "$begun") continue ;;
      *)
        run_lane "$lane" &
        begun=$lane
        continue
        ;;
    esac
    run_step "$name" "$limit"
    [ "$name" != build-tests ] || built=$SECONDS
  done <<<"$STEPS"
  say "===== times"
  say_seed
  cat "$RESULTS"
  printf '%-15s %5d s, %d s of them before the first test\n' total "$SECONDS" "$built"
  [ "$SECONDS" -le "$TARGET_SECONDS" ] || say "SLOW: the steps should take at most $TARGET_SECONDS s"
  [ ! -s "$CI_NOT_DONE" ] || { say "===== NOT DONE ON THIS MACHINE"; cat "$CI_NOT_DONE"; }
  [ "$(wc -l <"$RESULTS")" = "$(wc -l <<<"$STEPS")" ] && ! grep -q FAILED "$RESULTS"
}

case "${1:-}" in
  '') run_all ;;
  --list) cut -d ' ' -f 1 <<<"$STEPS" ;;
  --step)
    grep -q "^${2:-nothing} " <<<"$STEPS" || { say "there is no step ${2:-}"; exit 2; }
    say_seed
    "step_$2"
    say "processor time of $2, user and system, of its shell and of what that ran:"
    times
    ;;
  *) say "usage: bash .ci/$TIER [--step NAME | --list]"; exit 2 ;;
esac
