# shellcheck shell=bash
#
# Downloads the real systems that tests run against into Cargo's target folder. To be sourced at the top of the repository.

# shellcheck source=chaos/lib/packages.sh
. chaos/lib/packages.sh

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")

# Unpacks a Debian package into $tools/PACKAGE without installing it.
unpack() {
  [ ! -d "$tools/$1/usr" ] || return 0
  mkdir -p "$tools/$1"
  (
    cd "$tools/$1" || exit
    apt-get download -qq "$1" || { as_root apt-get update -qq && apt-get download -qq "$1"; }
    dpkg -x ./*.deb . && rm ./*.deb
  )
}

# download_from_debian RELEASE PACKAGE...: puts packages of any release into $tools/debian-RELEASE. The machine's apt stays as it is.
download_from_debian() (
  local folder=$tools/debian-$1 package missing=() mirror options
  mkdir -p "$folder/lists/partial"
  cd "$folder" || exit
  for package in "${@:2}"; do compgen -G "${package}_*.deb" >/dev/null || missing+=("$package"); done
  [ "${#missing[@]}" -gt 0 ] || return 0

  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep '/debian/$' | sed -n 1p)
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >sources.list
  options=(-qq -o "Dir::Etc::SourceList=$folder/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$folder/lists" -o "Dir::Cache=$folder")
  apt-get "${options[@]}" update && apt-get "${options[@]}" download "${missing[@]}"
)

# from_conda PROGRAM FOLDER PACKAGE...: puts $tools/FOLDER/bin on the path, after installing the packages there if it lacks the program.
from_conda() {
  [ -x "$tools/$2/bin/$1" ] || micromamba create --yes --quiet --prefix "$tools/$2" --channel conda-forge "${@:3}"
  PATH="$tools/$2/bin:$PATH"
}

# Becomes a command in new namespaces. They have only loopback, and all their processes end with the command.
# Bash stays as process 1 to reap orphans.
exec_in_namespaces() { exec unshare --net --pid --fork --mount-proc --kill-child bash -c '"$@"; exit' bash "$@"; }

# Exports TEST_PROGRAM, the test program `real-providers`. Builds it unless that is set.
build_provider_tests() {
  if [ -z "${TEST_PROGRAM:-}" ]; then
    TEST_PROGRAM=$(tests/run --locked --test real-providers --no-run --message-format json-render-diagnostics |
      jq -r 'select(.target.name == "real-providers").executable')
  fi
  export TEST_PROGRAM
}

# Writes a root file system with BusyBox to $tools/busybox.tar.
make_root() {
  local root="$tools/busybox-root" applet
  unpack busybox-static
  mkdir -p "$root/bin"
  cp "$(find "$tools/busybox-static" -type f -path '*/bin/busybox')" "$root/bin"
  for applet in sh sleep tail; do ln -sf busybox "$root/bin/$applet"; done
  tar -C "$root" -cf "$tools/busybox.tar" .
}

# Everything that tests/system/providers/kubernetes-node needs, except the name of the image.
install_kubernetes() {
  install_missing containerd:containerd runc:runc ip:iproute2 iptables:iptables unshare:util-linux openssl:openssl
  make_root
  unpack containernetworking-plugins
  from_conda kubelet kubernetes kubernetes-server=1.34 kubernetes-client=1.34 etcd
  export PATH="$PATH:/usr/sbin" CNI_PLUGINS="$tools/containernetworking-plugins/usr/lib/cni" IMAGE_ROOT="$tools/busybox.tar"
}
