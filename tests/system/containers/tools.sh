# shellcheck shell=bash
#
# Installs what the tests and the benchmark of containers need. To be sourced at the top of the repository.

# shellcheck source=tests/system/providers/tools.sh
. tests/system/providers/tools.sh

install_missing ip:iproute2 unshare:util-linux pgrep:procps crun:crun runc:runc docker-registry:docker-registry \
  htpasswd:apache2-utils skopeo:skopeo umoci:umoci pigz:pigz
make_root

# 2 GB. Python compiles the few modules that it loads.
install_notebook() { (from_conda jupyter-lab notebook --no-pyc pytorch-cpu=2.14 jupyterlab websocket-client); }

# Becomes a Python program, in namespaces that have only loopback. No credentials of a real cluster reach it.
exec_python() {
  unset SLOTKEEPER_TOKEN SLOTKEEPER_TOKEN_FILE SLOTKEEPER_TLS_CA SLOTKEEPER_TLS_CA_PEM {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  ulimit -n "$(ulimit -Hn)"
  # shellcheck disable=SC2016
  PYTHONPATH=tests:tests/system/flink:tests/system/containers:tests/system/cluster:tests/system/counterparts${PYTHONPATH:+:$PYTHONPATH} \
    exec_in_namespaces sh -c 'ip link set lo up && exec python3 -B "$@"' sh "$@"
}

# Becomes pytest in the same way. The tests take minutes, so they print their steps at once.
exec_pytest() {
  # shellcheck source=tests/system/python/environment.sh
  . tests/system/python/environment.sh
  use_pytest
  exec_python -m pytest -p no:cacheprovider --capture=no --verbose "$@"
}
