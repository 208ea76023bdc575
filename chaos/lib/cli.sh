# shellcheck shell=bash
#
# Runs SLOTKEEPER_BIN where clients are, without the caller's contexts and variables. To be sourced by chaos/scenario.

# Becomes `slotkeeper $2...` for the servers $1. In the background, `$!` is therefore the program's own id.
exec_slotkeeper() {
  exec "${CLIENT_PREFIX[@]}" env -i PATH="$PATH" HOME="$RUN_FOLDER" "$SLOTKEEPER_BIN" --servers "$@" </dev/null
}

cli() { (exec_slotkeeper "$@"); }
