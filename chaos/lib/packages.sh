# shellcheck shell=bash
#
# Installs missing programs from Debian's packages. Sourced by tests/run and by the CI steps.

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# install_missing PROGRAM:PACKAGE...: installs each package whose program is missing.
install_missing() {
  local pair packages=()
  for pair in "$@"; do
    PATH="$PATH:/usr/sbin:/sbin" command -v "${pair%%:*}" >/dev/null || packages+=("${pair#*:}")
  done
  [ "${#packages[@]}" -gt 0 ] || return 0
  echo "installing ${packages[*]}" >&2
  as_root apt-get update -qq >&2 || echo "apt-get update failed; using the package lists that apt has" >&2
  as_root env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -y -qq --no-install-recommends "${packages[@]}" >&2
}
