# shellcheck shell=bash
#
# Functions that build Slotkeeper and the benchmark driver. Sourcing this file changes to the top folder.
#
# Both are release builds. LAB_PROFILE=dev uses debug builds, which suffice for the checks of correctness.
# With SLOTKEEPER_BIN, that program is measured and only the driver is built.
# Needs: cargo.

# `--help` prints the calling script's header, without a build.
if [[ " $* " == *" --help "* ]]; then
  sed -n '2,/^set -euo/{/^set -euo/d;s/^# \{0,1\}//;p}' "$0"
  exit 0
fi

[ -z "${SLOTKEEPER_BIN:-}" ] || SLOTKEEPER_BIN="$(realpath -e "$SLOTKEEPER_BIN")"
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
TARGET="${CARGO_TARGET_DIR:-$PWD/target}"
PROFILE="${LAB_PROFILE:-release}"
# Cargo's folder for the profile `dev`.
BUILT="${PROFILE/#dev/debug}"
PROGRAMS="$TARGET/$BUILT"
# shellcheck disable=SC2034
PROGRAM="${SLOTKEEPER_BIN:-$PROGRAMS/slotkeeper}"

# build_programs NAME [CARGO OPTIONS]
# Reuses a debug program: a build without the tests has other features, and would recompile its crates.
build_programs() {
  [ -z "${SLOTKEEPER_BIN:-}" ] || return 0
  [ "$PROFILE" != dev ] || [ ! -x "$PROGRAMS/$1" ] || return 0
  cargo build --quiet --locked --profile "$PROFILE" --bin "$@"
}

build_lab() {
  CARGO_TARGET_DIR="$TARGET/lab" cargo build --quiet --locked --profile "$PROFILE" --examples --manifest-path benches/lab/Cargo.toml
}

# laboratory BENCHMARK [OPTIONS]: replaces this shell with the driver.
laboratory() { exec "$TARGET/lab/$BUILT/examples/slotkeeper-lab" "$@"; }

install_etcd() {
  local as_root=()
  [ "$(id -u)" = 0 ] || as_root=(sudo -n)
  command -v etcd >/dev/null && command -v etcdctl >/dev/null && return
  "${as_root[@]}" apt-get update -qq
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends etcd-server etcd-client
}
