# shellcheck shell=bash
#
# Where the programs are, and whether they are those of this tree; and one run at a time where they are built. To be sourced by a script of
# chaos/, which gives TOP, the top of the source tree.

# How long a run waits for another one that uses the same folder.
ALONE_SECONDS=1800

# Prints the program $1 of Cargo's target folder, the release build first. Every program but the server is an example target.
built_program() {
  local profile folder="${CARGO_TARGET_DIR:-$TOP/target}"
  [ "$1" = slotkeeper ] || set -- "examples/$1"
  for profile in release debug; do
    if [ -x "$folder/$profile/$1" ]; then
      echo "$folder/$profile/$1"
      return
    fi
  done
  echo "$folder/release/$1"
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
  local program source top
  top=$(cd "$TOP" && pwd -P)
  for program in "$@"; do
    while read -r source; do
      [[ $source == "$top"/* ]] || invalid "$program was built from another tree ($source); cargo build --release --bins --examples in $top first"
      [ ! "$source" -nt "$program" ] || invalid "$program is older than $source; cargo build --release --bins --examples first"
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
