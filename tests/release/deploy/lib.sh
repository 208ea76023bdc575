# shellcheck shell=bash
#
# What the tests of deploy/ share. To be sourced at the top of the repository.

# shellcheck source=tests/system/providers/tools.sh
. tests/system/providers/tools.sh

program=$(realpath "${SLOTKEEPER_BIN:-target/debug/slotkeeper}")
export SLOTKEEPER_BIN=$program

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# equal WHAT ACTUAL EXPECTED
equal() { [ "$2" = "$3" ] || fail "$1 is '$2', not '$3'"; }

# refused TEXT COMMAND...: the command fails, and its output has the text.
refused() {
  local output
  if output=$("${@:2}" 2>&1); then fail "this succeeded: ${*:2}"; fi
  [[ $output == *"$1"* ]] || fail "no '$1' in: $output"
}

# Repeats a command until it succeeds, for at most three minutes.
eventually() {
  local deadline=$((SECONDS + 180)) output
  until output=$("$@" 2>&1); do
    [ "$SECONDS" -lt "$deadline" ] || fail "gave up on $*: $output"
    sleep 0.3
  done
}

# holds FILTER ARGUMENTS...: jq's filter is true for the output of `slotkeeper ARGUMENTS`.
holds() { "$program" --output json "${@:2}" | jq --exit-status "$1" >/dev/null; }

install_helm() { from_conda helm kubernetes-deploy kubernetes-helm coredns; }

# Debian 12 has promtool in the package of Prometheus, later releases in one of its own. Installing them would start a server.
install_prometheus() {
  unpack prometheus
  [ -x "$tools/prometheus/usr/bin/promtool" ] || unpack promtool
  PATH="$tools/prometheus/usr/bin:$tools/promtool/usr/bin:$PATH"
}
