# shellcheck shell=bash
# `check` calls the functions.
# shellcheck disable=SC2317
#
# Runs on the test host, and judges the package's AppArmor profile. The exit status is the number of wrong results.
# Debian's kernel does not restrict user namespaces as Ubuntu's does, so this checks which processes get the profile.

# shellcheck source=tests/release/host/deploy.sh
. ./deploy.sh

# A real host loads it on demand.
insmod modules/overlay.ko || exit

PROFILE=/etc/apparmor.d/slotkeeper

is_loaded() { grep -x 'slotkeeper (unconfined)' /sys/kernel/security/apparmor/profiles; }
run() { timeout 120 slotkeeper run --launcher box --image 127.0.0.1:15000/base:1 --cpus 0.5 --mem 64M --gpus 1 -- sh -ec "$1" 2>&1; }

# The other profiles would take minutes to compile here. Ubuntu also has that of crun.
install_apparmor() {
  dpkg --force-depends --path-exclude '/etc/apparmor.d/[0-9A-Zb-z]*' --path-include '/etc/apparmor.d/tunables*' \
    --path-include /etc/apparmor.d/local --path-include /etc/apparmor.d/crun --install "$1"
}

# The runtime calls the hook of a device, which therefore shows the profile of the set-up.
set_up_has() { rm -f /srv/seen/profile && run true && grep -x "$1" /srv/seen/profile; }

without_apparmor_a_container_runs() {
  echo '{version: 0.1, storage: {filesystem: {rootdirectory: /opt/test/registry}}, http: {addr: "127.0.0.1:15000"}}' >registry.yml
  docker-registry serve registry.yml >registry.log 2>&1 &
  mknod -m 666 /dev/nvidia0 c 195 0 && mkdir -m 777 /etc/cdi /srv/seen || return
  jq --null-input '{kind: "nvidia.com/gpu", devices: [{name: "0", containerEdits: {deviceNodes: [{path: "/dev/nvidia0"}], hooks: [
    {hookName: "createContainer", path: "/bin/sh", args: ["sh", "-c", "cat /proc/self/attr/current >/srv/seen/profile"]}]}}]}' >/etc/cdi/nvidia.json
  sed -i '1i devices = { gpu = [0] }' /etc/slotkeeper/agent/agent.toml
  printf '\n[launchers.box]\nany_command = true\nimages = ["127.0.0.1:15000/*"]\n' >>/etc/slotkeeper/agent/agent.toml

  install -D -m 644 -t /etc/systemd/system/slotkeeper-supervisor.service.d /usr/share/slotkeeper/containers.conf
  install -D -m 644 -t /etc/systemd/system/slotkeeper-agent.service.d /usr/share/slotkeeper/images.conf
  printf '[Service]\nReadWritePaths=/srv/seen\n' >/etc/systemd/system/slotkeeper-supervisor.service.d/test.conf
  systemctl daemon-reload && systemctl restart slotkeeper-{supervisor,agent} && await 180 set_up_has unconfined && test ! -e "$PROFILE"
}

apparmor_3_gets_no_profile_and_its_service_starts() {
  install_apparmor apparmor_3*.deb && dpkg --install slotkeeper_*-2_*.deb && test ! -e "$PROFILE" && systemctl restart apparmor &&
    refused abi/4.0 apparmor_parser --skip-kernel-load /usr/share/slotkeeper/apparmor/slotkeeper
}

an_upgrade_to_apparmor_4_loads_the_profile() {
  dpkg --extract libc6_*.deb / && install_apparmor apparmor_4*.deb && is_loaded &&
    cmp "$PROFILE" /usr/share/slotkeeper/apparmor/slotkeeper && systemctl restart apparmor && is_loaded
}

the_set_up_has_the_profile_without_a_restart() { set_up_has 'slotkeeper (unconfined)'; }

it_has_the_profile_after_an_upgrade_of_unshare() {
  cp /usr/bin/unshare /usr/bin/unshare.new && mv /usr/bin/unshare{.new,} && set_up_has 'slotkeeper (unconfined)'
}

# Ubuntu's runc in /usr/sbin has a profile too. The units forbid new privileges, so the kernel refuses most changes of a profile.
a_runtime_may_change_to_its_own_profile() {
  ln -s /usr/bin/crun /usr/local/bin/ && systemctl restart slotkeeper-agent && await 180 set_up_has 'crun (unconfined)'
}

the_work_does_not_have_it() { run 'test ! -e /run/slotkeeper-containers; cat /proc/self/attr/current' | grep -x unconfined; }

no_program_outside_the_unit_has_it() {
  unshare --user cat /proc/self/attr/current | grep -x unconfined &&
    refused 'no such file' runuser -u nobody /run/slotkeeper-containers/unshare true &&
    refused 'permission denied' runuser -u nobody touch /run/slotkeeper-containers/unshare
}

aa_exec_gives_it_to_a_program_and_its_children() {
  runuser -u nobody -- aa-exec -p slotkeeper -- unshare --user --map-root-user cat /proc/self/attr/current | grep -x 'slotkeeper (unconfined)'
}

a_removal_unloads_it_and_an_installation_loads_it() {
  dpkg --remove slotkeeper && test ! -e "$PROFILE" && ! is_loaded && dpkg --install slotkeeper_*-2_*.deb && is_loaded
}

check without_apparmor_a_container_runs
check apparmor_3_gets_no_profile_and_its_service_starts
check an_upgrade_to_apparmor_4_loads_the_profile
check the_set_up_has_the_profile_without_a_restart
check it_has_the_profile_after_an_upgrade_of_unshare
check the_work_does_not_have_it
check a_runtime_may_change_to_its_own_profile
check no_program_outside_the_unit_has_it
check aa_exec_gives_it_to_a_program_and_its_children
check a_removal_unloads_it_and_an_installation_loads_it
exit "$wrong"
