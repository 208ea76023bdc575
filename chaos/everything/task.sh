# shellcheck shell=sh
#
# One attempt of a task: hashes the file $2 into result.txt. Each line of its output also goes into its record, in the
# shared folder $1. records.py reads those.
shared=$1
task=$SLOTKEEPER_JOB_ID.$SLOTKEEPER_TASK_INDEX

say() {
  read -r uptime _ </proc/uptime
  echo "$uptime $*"
  echo "$uptime $*" >>"$shared/$SLOTKEEPER_ALLOCATION_ID.record"
}

# end HOW STATUS
end() {
  trap '' TERM
  say end "$1" "$2"
  exit "$2"
}

# Many scripts exit with 0 when they are stopped. The cluster must not take that for a success.
trap 'end stopped 0' TERM
say start "$SLOTKEEPER_JOB_ID" "$SLOTKEEPER_TASK_INDEX" "$SLOTKEEPER_ATTEMPT" "$SLOTKEEPER_TASK_MANAGER_ID"
exec 9>"$shared/$task.lock"
flock -n 9 || say twice
[ ! -e "$shared/$SLOTKEEPER_TASK_MANAGER_ID.bad" ] || end bad_machine 7
[ ! -e "$shared/$task.mistake" ] || end mistake 3
if [ ! -e "$shared/hurry" ]; then
  sleep $((5 + SLOTKEEPER_TASK_INDEX * 7 % 25)) &
  wait $! || end stopped 0
fi
hash=$(sha256sum <"$2") || end stopped 0
echo "$SLOTKEEPER_ALLOCATION_ID ${hash%% *}" >result.txt || end full_disk 8
end 'done' 0
