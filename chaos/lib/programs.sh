# shellcheck shell=bash
#
# Where the programs are, and whether they are those of this tree; and one run at a time where they are built. To be sourced by a script of
# chaos/, which gives TOP, the top of the source tree.

# How long a run waits for another one that uses the same folder.
ALONE_SECONDS=1800
BUILD_COMMAND='cargo build --locked --bin slotkeeper --example slotkeeper-chaos'

invalid() {
  echo "INVALID $*"
  exit 2
}

# Sets SLOTKEEPER_BIN and CHAOS_BIN, unless the caller has. A release build of both is taken if there is one. Otherwise Cargo brings the
# debug build up to date, which reuses all that `cargo run` or `cargo test` has compiled.
find_or_build_programs() {
  local built profile=release program
  built=$(realpath -m "${CARGO_TARGET_DIR:-$TOP/target}")

  if [[ ! ${SLOTKEEPER_BIN:-} && ! -x $built/release/slotkeeper ]] || [[ ! ${CHAOS_BIN:-} && ! -x $built/release/examples/slotkeeper-chaos ]]; then
    profile=debug
    build_debug_programs "$built"
  fi
  SLOTKEEPER_BIN=${SLOTKEEPER_BIN:-$built/$profile/slotkeeper}
  CHAOS_BIN=${CHAOS_BIN:-$built/$profile/examples/slotkeeper-chaos}

  for program in "$SLOTKEEPER_BIN" "$CHAOS_BIN"; do
    [ -x "$program" ] || invalid "there is no program at $program; run \`$BUILD_COMMAND\`, or set SLOTKEEPER_BIN and CHAOS_BIN"
  done
  refuse_old_programs "$SLOTKEEPER_BIN" "$CHAOS_BIN"
}

# Under sudo, Cargo runs as the owner of the checkout: root may lack it, and would leave files that the owner cannot replace.
build_debug_programs() {
  local as_owner=()
  if [ "$(id -u)" = 0 ] && [ "${SUDO_USER:-root}" != root ] && [ "$(stat -c %U "$TOP")" = "$SUDO_USER" ]; then
    as_owner=(sudo --login --user "$SUDO_USER")
  elif ! command -v cargo >/dev/null; then
    return 0
  fi
  # shellcheck disable=SC2086
  "${as_owner[@]}" env --chdir "$TOP" $BUILD_COMMAND --target-dir "$1" >&2 || invalid "\`$BUILD_COMMAND\` has failed"
}

# Prints the sources of program $1, from the list that Cargo leaves beside it in its target folder, one a line; nothing for a program
# from elsewhere, which is taken as it is.
sources_of() {
  local sources
  [ -f "$1.d" ] || return 0
  read -r -a sources < <(cut -d : -f 2- "$1.d")
  printf '%s\n' ${sources[@]+"${sources[@]}"}
}

# Ends the run if one of the programs $@ was built from another tree, which may share the target folder, or before this one was changed.
# A run names the commit of the tree, which would be wrong then.
refuse_old_programs() {
  local program source top command
  top=$(cd "$TOP" && pwd -P)
  for program in "$@"; do
    command=$BUILD_COMMAND
    [[ $program != */release/* ]] || command+=' --release'
    while read -r source; do
      [[ $source == "$top"/* ]] || invalid "$program was built from another tree ($source); run \`$command\` in $top"
      [ ! "$source" -nt "$program" ] || invalid "$program is older than $source; run \`$command\`"
    done < <(sources_of "$program")
  done
}

# Keeps folder $1, which several trees may share, to this run until it ends or closes descriptor 9; waits until others are done with it.
# Whatever may live on for longer has to be started without that descriptor.
be_alone_in() {
  mkdir -p "$1"
  exec 9>"$1/lock"
  flock --nonblock 9 && return
  echo "waiting for another run, which uses $1" >&2
  flock --wait "$ALONE_SECONDS" 9
}
