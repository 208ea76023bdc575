# shellcheck shell=bash
#
# The tools of the Python tests. Sourced from the repository's root by tests/system/python/run and by the scripts in tests/system/ui.

export SLOTKEEPER_BIN="${SLOTKEEPER_BIN:-${CARGO_TARGET_DIR:-$PWD/target}/debug/slotkeeper}"
export PYTHONPATH="$PWD/clients/python:$PWD/tests/system:$PWD/tests/system/python" PYTHONDONTWRITEBYTECODE=1
# The credentials of a real cluster must not reach the tests' clients.
unset SLOTKEEPER_TOKEN SLOTKEEPER_TOKEN_FILE SLOTKEEPER_TLS_CA SLOTKEEPER_TLS_CA_PEM SLOTKEEPER_SERVERS SLOTKEEPER_CONTEXT SLOTKEEPER_INVITE

# use_packages NAME==VERSION...: installs each with pip into Cargo's target folder, once, and puts it on the paths.
use_packages() {
  local package folder
  for package in "$@"; do
    folder="${CARGO_TARGET_DIR:-$PWD/target}/tools/${package/==/-}"
    [ -d "$folder" ] || python3 -m pip install --quiet --disable-pip-version-check --target "$folder" "$package"
    PYTHONPATH="$PYTHONPATH:$folder" PATH="$folder/bin:$PATH"
  done
}

lint_python() {
  use_packages ruff==0.17.9
  ruff check --no-cache "$@"
  ruff format --no-cache --check "$@"
}

use_pytest() {
  use_packages pytest==9.2.0
  # This folder has no context, so the tests do not find the user's.
  export XDG_CONFIG_HOME="${CARGO_TARGET_DIR:-$PWD/target}/tools/config"
}

run_pytest() {
  use_pytest
  python3 -m pytest -p no:cacheprovider "$@"
}

use_browser() {
  # shellcheck source=chaos/lib/packages.sh
  . chaos/lib/packages.sh
  install_missing chromium:chromium
  use_packages playwright==1.66.1
}
