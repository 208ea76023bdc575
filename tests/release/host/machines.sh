# shellcheck shell=bash
#
# Sourced on the test host: machines, which are systemd containers on a bridge. Each starts from a copy of the host's files.

declare -A init_of

prepare_host() {
  local module
  for module in overlay veth llc stp bridge; do insmod "modules/$module.ko"; done
  # The size is only a limit. A store takes nothing while less than 2 GiB is free.
  mount --mkdir -t tmpfs -o size=8G tmpfs /run/machines
  # Each would add to the boot of every machine.
  systemctl --quiet --no-reload mask systemd-logind.service timers.target
  ip link add lan up type bridge
  ip address add 10.0.0.254/24 dev lan
}

# start_machine NAME ADDRESS [OPTION OF systemd-nspawn]...
start_machine() {
  local root=/run/machines/$1/root
  mkdir -p "/run/machines/$1/"{root,changes,work}
  mount -t overlay -o "lowerdir=/,upperdir=$root/../changes,workdir=$root/../work" overlay "$root"
  echo "$1" >"$root/etc/hostname"
  # As Debian's installer does.
  echo "127.0.1.1 $1" >>"$root/etc/hosts"
  tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
  ip netns add "$1"
  ip link add "$1" up master lan type veth peer eth0 netns "$1"
  ip -netns "$1" -batch - <<NETWORK
link set lo up
link set eth0 up
address add $2/24 dev eth0
route add default via 10.0.0.254
NETWORK
  systemd-run --quiet --unit "machine-$1" --service-type notify --property Delegate=yes --property TimeoutStartSec=300 \
    systemd-nspawn --quiet --keep-unit --register no --boot --notify-ready yes --console passive --link-journal no --resolv-conf off \
    --capability all --system-call-filter bpf --directory "$root" --machine "$1" --network-namespace-path "/run/netns/$1" "${@:3}"
  init_of[$1]=$(pgrep --parent "$(systemctl show --value --property MainPID "machine-$1")" --exact systemd)
}

# on MACHINE COMMAND...
on() { nsenter --target "${init_of[$1]}" --all --wdns=/root "${@:2}"; }
