# shellcheck shell=bash
#
# A shared store and wall clocks that a run can change for each running server, and the proof that a change bites.
#
# To be sourced by chaos/scenario. Everything is in the run's folder `machines`, which servers see at the path that the target's
# `machines_seen_at` prints. The target starts server N with the variables in the file `environment-N` there.
# Needs: libfaketime for the clocks.

# Each server reaches the store through a link of its own, which stands for its mount.
equip_with_store() {
  local number machines="$RUN_FOLDER/machines"
  install -d -m 755 "$machines"
  # Containers run as another user. The run's folder keeps everyone else out.
  install -d -m 777 "$machines/store" "$machines/empty"
  for number in "${SERVERS_ALL[@]}"; do
    mount_store "$number"
    echo "SLOTKEEPER_STORE=$(machines_seen_at)/mount-$number" >>"$machines/environment-$number"
  done
}

mount_store() { ln -sfn store "$RUN_FOLDER/machines/mount-$1"; }

# Leaves server $1 an empty mount point.
unmount_store() { ln -sfn empty "$RUN_FOLDER/machines/mount-$1"; }

# True once the cluster has recorded the shared store, and a leader has written to it.
store_is_used() { [ -s "$RUN_FOLDER/machines/store/term" ]; }

# True when server $1 says so of itself. The alarms that it passes on for others begin with their node.
lacks_store() { [[ $'\n'$(alarms_of "$1" store_unavailable) == *$'\nthe store cannot be used'* ]]; }

equip_with_clocks() {
  local number machines="$RUN_FOLDER/machines" libraries=(/usr/lib/*/faketime/libfaketimeMT.so.1)
  install -D -m 755 "${libraries[0]}" "$machines/libfaketime.so"
  for number in "${SERVERS_ALL[@]}"; do
    set_clock "$number" 0
    cat >>"$machines/environment-$number" <<VARIABLES
LD_PRELOAD=$(machines_seen_at)/libfaketime.so
FAKETIME_TIMESTAMP_FILE=$(machines_seen_at)/clock-$number
FAKETIME_CACHE_DURATION=1
FAKETIME_DONT_FAKE_MONOTONIC=1
NO_FAKE_STAT=1
VARIABLES
  done
}

# Sets the wall clock of server $1 ahead by $2 seconds.
set_clock() {
  local file="$RUN_FOLDER/machines/clock-$1"
  echo "+$2" >"$file.new"
  chmod 644 "$file.new"
  mv "$file.new" "$file"
}

# True when the header `Date` of server $1 is $2 seconds ahead, give or take a minute.
clock_is_ahead() {
  local told error
  told=$(ask "$1" /livez --dump-header - | sed -n 's/^date: //Ip')
  [ -n "$told" ] || return 1
  error=$(($(date --date "$told" +%s) - $(date +%s) - $2))
  [ "${error#-}" -le 60 ]
}
