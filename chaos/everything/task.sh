# shellcheck shell=sh
#
# One task of a batch: writes the square of its index into the shared folder $1. The lock detects a second copy.
set -eu
index=$SLOTKEEPER_TASK_INDEX
exec 9>"$1/$index.lock"
flock --nonblock 9 || touch "$1/$SLOTKEEPER_ALLOCATION_ID.twice"
[ -e "$1/../hurry" ] || sleep $((10 + index * 7 % 30))
echo $((index * index)) >"$1/$index.result"
