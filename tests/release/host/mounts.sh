# shellcheck shell=bash
# `check` calls the functions.
# shellcheck disable=SC2317
#
# Runs on the test host: a server and a worker whose folders are on NFS with root_squash, which the host serves to itself.
# The exit status is the number of wrong results.

# shellcheck source=tests/release/host/lib.sh
. ./lib.sh

# The store and one shared folder lie below a mount point, and the other shared folder is one.
SERVER=(server --address 127.0.0.1 --store /srv/file-server/store --wait 300)
WORKER=(worker --address 127.0.0.1 --allow-commands --shared /data --shared '/srv/teams/r & d' --wait 300)
MOUNTS=(/srv/file-server /srv/teams /data)
UNITS=(slotkeeper-{server,supervisor,agent})
DROP_IN=/etc/systemd/system/slotkeeper-supervisor.service.d/setup.conf
export SLOTKEEPER_TIMEOUT=60s

show_logs() { tail -n 5 await.log && journalctl --output cat --lines 15; }

start_file_server() {
  local module path number=0
  for module in sunrpc grace lockd nfs_acl auth_rpcgss nfsd netfs fscache nfs nfsv3; do insmod "modules/$module.ko"; done
  for path in "${MOUNTS[@]}"; do
    mount --mkdir -t tmpfs -o mode=755 tmpfs "/export/${path##*/}"
    echo "/export/${path##*/} 127.0.0.1(rw,root_squash,no_subtree_check,fsid=$((++number)))" >>/etc/exports
    echo "127.0.0.1:/export/${path##*/} $path filer _netdev,nofail,x-systemd.mount-timeout=0" >>/etc/fstab
  done
  # A mount hangs while the first file exists, and fails while the second does.
  install /dev/stdin /sbin/mount.filer <<'MOUNT'
#!/bin/sh
while [ -e /run/mounts-hang ]; do sleep 2; done
[ ! -e /run/mounts-fail ] && exec mount -t nfs -o vers=3,nolock,noac "$1" "$2"
MOUNT
  printf '[nfsd]\nvers4=n\n' >/etc/nfs.conf
  systemctl daemon-reload
  systemctl start rpcbind nfs-server
  systemctl start "${MOUNTS[@]}"
}

prepare() {
  start_file_server
  dpkg --install slotkeeper_*-1_*.deb >await.log
  install -d -m 700 -o slotkeeper /export/file-server/store
  install -d -o slotkeeper-work /export/data '/export/teams/r & d' /export/teams/other
  # The emulated host is too slow for the default timeouts.
  install -D -m 644 /dev/stdin /etc/systemd/system/slotkeeper-server.service.d/slow.conf <<<$'[Service]\nEnvironment=SLOTKEEPER_PROFILE=slow'
  install -D -m 644 /dev/stdin /etc/systemd/system/slotkeeper-agent.service.d/slow.conf <<<$'[Service]\nEnvironment=SLOTKEEPER_TIMEOUT=60s'
  bash setup-0.5.0 "${SERVER[@]}" --init | slotkeeper login
  slotkeeper settings set keep_for=10m heartbeat_interval=5s heartbeat_timeout=2m >await.log
  slotkeeper invite worker | bash setup-0.5.0 "${WORKER[@]}"
  cp "$DROP_IN" drop-in-0.5.0
}

# in_state STATE UNIT...
in_state() { [[ $(systemctl is-active "${@:2}" | sort -u) == "$1" ]]; }

processes() { systemctl show --property MainPID,ActiveState "${UNITS[@]}" && { pgrep -fx 'sleep 7777' || true; }; }

nothing_has_restarted() { processes | diff before -; }

run() { timeout 180 slotkeeper run --cpus 0.1 --mem 32MiB "$@"; }

is_stored() { find /export/file-server/store/queues -type f -size +10k -newer project/big | grep .; }

# Judges on the file server's side, so that a write to an empty mount point does not count.
all_folders_take_writes() {
  local name=$SRANDOM
  mkdir -p project && head -c 1M /dev/urandom >project/big &&
    await 60 run --dir project -- touch "/data/$name" "/srv/teams/r & d/$name" &&
    ls "/export/data/$name" "/export/teams/r & d/$name" && is_stored
}

the_drop_ins_of_0_5_0_stop_the_units_with_a_mount() {
  systemctl stop slotkeeper-agent && systemctl stop "${MOUNTS[@]}" && in_state inactive "${UNITS[@]}" &&
    systemctl start "${UNITS[@]}"
}

after_a_package_upgrade_an_unmount_stops_nothing() {
  slotkeeper submit long --cpus 0.1 --mem 32MiB -- sleep 7777 && await 180 pgrep -fx 'sleep 7777' || return
  processes >before
  dpkg --install slotkeeper_*-2_*.deb && systemctl stop "${MOUNTS[@]}" && nothing_has_restarted &&
    systemctl start "${MOUNTS[@]}" && all_folders_take_writes
}

the_same_options_restart_nothing_and_upgrade_a_drop_in() {
  cp "$DROP_IN" upgraded && cp drop-in-0.5.0 "$DROP_IN" || return
  slotkeeper-setup "${SERVER[@]}" && slotkeeper-setup "${WORKER[@]}" 2>printed && ! grep warning printed &&
    diff upgraded "$DROP_IN" && nothing_has_restarted
}

an_upgrade_without_the_package_keeps_edits_and_names_a_foreign_dependency() {
  local own=${DROP_IN%/*}/own.conf
  cat drop-in-0.5.0 - <<<'Nice=1' >"$DROP_IN"
  printf '[Unit]\nRequiresMountsFor=/opt\n' >"$own"
  systemctl daemon-reload && slotkeeper-setup upgrade 2>printed && rm "$own" && grep "warning.*$own" printed &&
    cat upgraded - <<<'Nice=1' | diff - "$DROP_IN" && systemctl stop /data && systemctl start /data && nothing_has_restarted
}

# The drop-in has been edited, so the set-up ends after its checks.
a_worker_with_another_group_id_is_warned() {
  install -d -m 1775 -g 701 /export/teams/foreign && install -d -m 1775 -g slotkeeper-work /export/teams/ours || return
  refused 'groupmod --gid 701' slotkeeper-setup worker --shared /srv/teams/foreign &&
    refused 'was edited' slotkeeper-setup worker --shared /srv/teams/ours >printed && ! grep warning printed
}

a_store_of_another_user_id_is_refused() {
  local mode
  for mode in 700 777; do
    install -d -m "$mode" -o 700 /export/teams/theirs && install -m 600 -o 700 /dev/null /export/teams/theirs/slotkeeper-store &&
      refused 'user ids differ.*usermod --uid 700' slotkeeper-setup server --store /srv/teams/theirs || return
  done
}

a_folder_that_refuses_root_is_named_with_the_remedy() {
  install -d -m 700 -o slotkeeper-work /export/teams/closed{,/inner}
  refused 'refuses root.*chmod o\+x' slotkeeper-setup worker --shared /srv/teams/closed/inner &&
    refused 'warning.*refuses root' slotkeeper-setup worker --shared /srv/teams/closed &&
    refused 'refuses root.*on the file server.*chown' slotkeeper-setup server --store /srv/teams &&
    refused 'cannot write.*run: chown' slotkeeper-setup server --store /srv &&
    refused 'not a folder' slotkeeper-setup worker --shared /missing && nothing_has_restarted
}

the_server_and_the_agent_restart_while_the_file_server_hangs() {
  local work status
  # Without its server, nfsdcld spins and slows the emulation.
  work=$(pgrep -fx 'sleep 7777') && systemctl stop nfs-server nfsdcld || return
  refused 'does not answer' slotkeeper-setup "${SERVER[@]}" && systemctl restart slotkeeper-{server,agent} &&
    await 120 slotkeeper queues put while-away
  status=$?
  systemctl start nfs-server && ((status == 0)) && ls "${MOUNTS[@]}" && all_folders_take_writes && kill -0 "$work"
}

the_server_uses_a_store_that_root_cannot_reach() {
  install -d -m 700 -o slotkeeper /export/file-server && ! stat /srv/file-server/store &&
    systemctl stop slotkeeper-server && slotkeeper-setup "${SERVER[@]}" && all_folders_take_writes
}

work_writes_only_to_its_shared_folders() {
  slotkeeper jobs cancel long --yes && systemctl restart slotkeeper-{supervisor,agent} && all_folders_take_writes &&
    refused 'Read-only' run -- touch /srv/teams/other/file
}

# starts_while_mounts fail|hang STATE: as at a boot, the units start together with the mounts.
starts_while_mounts() {
  local status
  systemctl stop slotkeeper-agent && systemctl stop "${UNITS[@]}" remote-fs.target && systemctl stop "${MOUNTS[@]}" || return
  touch "/run/mounts-$1"
  timeout 120 systemctl start "${UNITS[@]}" remote-fs.target && await 30 in_state "$2" "${MOUNTS[@]}" && run -- true
  status=$?
  processes >before
  rm "/run/mounts-$1"
  systemctl start "${MOUNTS[@]}" && ((status == 0)) && all_folders_take_writes && nothing_has_restarted
}

the_units_start_after_failed_mounts_and_use_them_later() { starts_while_mounts fail failed; }

the_units_start_beside_hanging_mounts_and_use_them_later() { starts_while_mounts hang activating; }

set -e
trap 'echo "failed: $BASH_COMMAND"; journalctl --output cat --lines 30' EXIT
prepare
set +e
trap - EXIT

check the_drop_ins_of_0_5_0_stop_the_units_with_a_mount
check after_a_package_upgrade_an_unmount_stops_nothing
check the_same_options_restart_nothing_and_upgrade_a_drop_in
check an_upgrade_without_the_package_keeps_edits_and_names_a_foreign_dependency
check a_worker_with_another_group_id_is_warned
check a_store_of_another_user_id_is_refused
check a_folder_that_refuses_root_is_named_with_the_remedy
check the_server_and_the_agent_restart_while_the_file_server_hangs
check the_server_uses_a_store_that_root_cannot_reach
check work_writes_only_to_its_shared_folders
check the_units_start_after_failed_mounts_and_use_them_later
check the_units_start_beside_hanging_mounts_and_use_them_later
exit "$wrong"
