# shellcheck shell=bash
#
# Runs the steps of a CI tier from a clean clone, without input. Sourced by .ci/run, .ci/full and .ci/long, which set the steps and the counts.
#
#   (no option)   all steps; a failed step does not stop the run
#   --step NAME   one step
#   --resume      the steps without a valid pass, and those that prepare for them; needs a clean checkout
#   --pending     lists the steps without a valid pass
#   --passed      lists the others, each with the commit and the duration of its pass
#   --list        the names of the steps
#
#   CI_SEED              the seed of all random choices; by default derived from the commit id
#   CI_ACCEPT_NOT_DONE   the checks that this machine may be unable to do; each tier has a default.
#                        Any other such check fails the run. All of them are listed at the end.
#   CI_BUDGET_SECONDS    the time limit of the whole run; each tier has a default
#
# Each line of STEPS is `NAME LIMIT [LANE NICENESS | alone]`, with the limit in seconds. Steps without a lane run in order. The steps
# of a lane run in order in the background. With a high niceness, they use the processor time that waiting tests leave. A step that is
# `alone` asserts times, so it starts after all lanes have ended.
#
# In a clean checkout, each step writes its latest result to ci/TIER/NAME/FINGERPRINT in Cargo's target folder. The fingerprint covers
# the folders that .ci/inputs.sh lists for the step, so a pass stays valid until one of them changes. A step has passed only if it did all
# its checks, its inputs stayed unchanged meanwhile, and its programs were built from the present sources.
#
# Needs: bash, git or a source tree, cargo with rustfmt and clippy, root. Installs missing Debian packages and cargo-deny.
# Exit status: 0 all steps passed, 1 one failed, could not be done or is pending (--pending), 2 usage.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
TOP=$PWD
BUILT="${CARGO_TARGET_DIR:-$TOP/target}"
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
# An incremental build is of no use here, and writes gigabytes.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
# All tiers share the unoptimised build. Only `optimised` in .ci/steps.sh makes another.
export TEST_OPT_LEVEL=0
# Python's caches would make the tree dirty.
export PYTHONDONTWRITEBYTECODE=1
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
RECORDS="$BUILT/ci/$TIER"
# One folder for all tiers and commits, because they overwrite each other's programs.
LAST_BUILDS="$BUILT/ci/last-builds"
# The record of the running step, if it has one.
RECORD=

say() { printf 'ci: %s\n' "$*"; }

record() { [ -z "$RECORD" ] || echo "$1" >"$RECORD"; }

# not_done NAME WHY: fails unless the caller accepts it.
not_done() {
  local verdict="not accepted"
  [[ $ACCEPTED != *",$1,"* ]] || verdict=accepted
  say "NOT DONE, $verdict: $1: $2"
  record "not run: $1: $2"
  [ -z "$CI_NOT_DONE" ] || printf '%s (%s)\n' "$1: $2" "$verdict" >>"$CI_NOT_DONE"
  [ "$verdict" = accepted ]
}

# shellcheck source=chaos/lib/packages.sh
. chaos/lib/packages.sh
# shellcheck source=.ci/steps.sh
. .ci/steps.sh
# shellcheck source=.ci/inputs.sh
. .ci/inputs.sh

# is_clean PATH...: whether these paths are as committed. A source tree may lie inside another repository.
is_clean() {
  local changes
  [ -e .git ] && changes=$(git --no-optional-locks status --porcelain --untracked-files=normal -- "$@") && [ -z "$changes" ]
}

# on_inputs STEP COMMAND...: runs the command with the step's inputs as further arguments.
on_inputs() {
  local inputs
  read -ra inputs <<<"$(inputs_of "$1")"
  "${@:2}" "${inputs[@]}"
}

# A hash of the inputs of step $1. It fails if one does not exist, so that a renamed folder is not left out in silence.
fingerprint() { on_inputs "$1" git ls-files --stage --error-unmatch -- | git hash-object --stdin; }

# The files' times also show a change that was undone.
input_times() { on_inputs "$1" git ls-files -z -- | xargs -0 stat -c '%n %y' | cksum; }

# Identifies the sources and the programs of the build step $1.
build_stamp() {
  fingerprint "$1"
  programs_of "$1" | xargs -d '\n' stat -c '%n %s %.9Y' 2>/dev/null || true
}

# Runs step $1 and records its result. Never call it in a condition, which would switch off `set -e` in the step.
run_and_record() {
  local unfinished="failed or interrupted" result=passed times build
  if on_inputs "$1" is_clean; then
    mkdir -p "$RECORDS/$1" "$LAST_BUILDS"
    RECORD="$RECORDS/$1/$(fingerprint "$1")"
    times=$(input_times "$1")
    for build in $(builds_of "$1"); do
      [ "$(cat "$LAST_BUILDS/$build" 2>/dev/null)" = "$(build_stamp "$build")" ] || result="not counted: run the step $build first"
    done
  else
    say "$1 is not recorded: its inputs are not those of a git commit"
  fi

  # Written first, so that it stands however the step dies. The trap waits for the step to clean up.
  record "$unfinished"
  rm -f "$LAST_BUILDS/$1"
  trap 'exit 143' INT TERM
  ("step_$1")
  [ -n "$RECORD" ] && [ "$(<"$RECORD")" = "$unfinished" ] || return 0

  if ! on_inputs "$1" is_clean || [ "$(input_times "$1")" != "$times" ]; then result="not counted: its inputs changed during the step"; fi
  if [ "$result" = passed ]; then
    [ -z "$(programs_of "$1")" ] || build_stamp "$1" >"$LAST_BUILDS/$1"
    result="passed on ${COMMIT:0:8} in $SECONDS s"
  fi
  record "$result"
  say "recorded $1 as $result"
}

# Prints each step with its latest result on the present inputs.
latest_results() {
  local name result
  while read -r name _; do
    if on_inputs "$name" is_clean; then
      result=$(cat "$RECORDS/$name/$(fingerprint "$name")" 2>/dev/null) || result="not run on these inputs"
    else
      result="unknown: its inputs are not those of a git commit"
    fi
    printf '%-15s %s\n' "$name" "$result"
  done <<<"$STEPS"
}

pending_steps() { latest_results | awk '$2 != "passed"'; }

passed_steps() { latest_results | awk '$2 == "passed"'; }

# Prints the lines of STEPS for a resume. Preparations run again, because their output may be gone or from another commit.
remaining_steps() {
  local name rest wanted=' '
  for name in $(pending_steps | cut -d ' ' -f 1); do
    wanted+="tools $(builds_of "$name") build-$name $name "
  done

  while read -r name rest; do
    [[ $wanted != *" $name "* ]] || echo "$name $rest"
  done <<<"$STEPS"
}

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
  nice -n "${3:-0}" timeout --kill-after 30 "$limit" bash "$TOP/.ci/$TIER" --step "$name" \
    </dev/null > >(tee "$OUTPUTS/$name") 2>&1 &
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

await_lanes() {
  wait
  find "$LANES" -type f -exec cat {} \; -delete
}

# The causes come last, because a CI service may keep only the end of the output.
repeat_failures() {
  local name
  awk '/FAILED/ { print $1 }' "$RESULTS" | while read -r name; do
    say "===== FROM THE FAILED STEP $name"
    grep --text --after-context 2 -E 'panicked at|^(VIOLATION|INVALID|FAILED|error)' "$OUTPUTS/$name" |
      cut -c 1-500 | head -n 15 || true
  done
}

say_seed() { say "seed $CI_SEED; repeat it with CI_SEED=$CI_SEED bash .ci/$TIER"; }

run_all() {
  local name limit lane pending begun='' built=0
  say_seed
  CI_NOT_DONE=$(mktemp)
  RESULTS=$(mktemp)
  LANES=$(mktemp -d)
  OUTPUTS=$(mktemp -d)
  trap 'rm -rf "$CI_NOT_DONE" "$RESULTS" "$LANES" "$OUTPUTS"' EXIT
  trap end_with_steps INT TERM
  while read -r name limit lane _; do
    case "$lane" in
      '') ;;
      alone) await_lanes ;;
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
  await_lanes

  say "===== times"
  say_seed
  cat "$RESULTS"
  printf '%-15s %5d s, %d s of them before the first test\n' total "$SECONDS" "$built"
  [ "$SECONDS" -le "$TARGET_SECONDS" ] || say "SLOW: the steps should take at most $TARGET_SECONDS s"
  [ ! -s "$CI_NOT_DONE" ] || { say "===== NOT DONE ON THIS MACHINE"; cat "$CI_NOT_DONE"; }
  pending=$(pending_steps)
  [ -z "$pending" ] || { say "===== NOT RECORDED AS PASSED"; echo "$pending"; }
  repeat_failures
  [ "$(wc -l <"$RESULTS")" = "$(wc -l <<<"$STEPS")" ] && ! grep -q FAILED "$RESULTS"
}

case "${1:-}" in
  '') run_all ;;
  --resume)
    is_clean . || { say "--resume needs a clean git checkout"; exit 2; }
    STEPS=$(remaining_steps)
    if [ -n "$STEPS" ]; then run_all; else say "all steps have a valid pass"; fi
    ;;
  --pending)
    PENDING=$(pending_steps)
    [ -z "$PENDING" ] || { echo "$PENDING"; exit 1; }
    ;;
  --help) sed -n '3,/^$/s/^# \?//p' .ci/driver.sh ;;
  --passed) passed_steps ;;
  --list) cut -d ' ' -f 1 <<<"$STEPS" ;;
  --step)
    grep -q "^${2:-nothing} " <<<"$STEPS" || { say "there is no step ${2:-}; --list names the steps"; exit 2; }
    say_seed
    run_and_record "$2"
    say "processor time of $2, user and system, of its shell and of what that ran:"
    times
    ;;
  *) say "usage: bash .ci/$TIER [--step NAME | --resume | --pending | --passed | --list]"; exit 2 ;;
esac
