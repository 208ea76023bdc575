# shellcheck shell=bash
#
# Sourced on the test host: the steps of docs/operating/deploying.md with your own certificates, for one server on loopback.

# shellcheck source=tests/release/host/lib.sh
. ./lib.sh

# agent_has JQ_CONDITION
agent_has() { slotkeeper task-managers get worker-1 --output json | jq --exit-status "$1"; }

show_logs() { journalctl --output cat --lines 15 --unit slotkeeper-agent --unit slotkeeper-supervisor; }

export SLOTKEEPER_SERVERS=https://127.0.0.1:7400 SLOTKEEPER_TIMEOUT=60s
set -e
trap 'echo "failed: $BASH_COMMAND"; cat await.log; journalctl --output cat --lines 20 --unit "slotkeeper-*"' EXIT
dpkg --install slotkeeper_*-1_*.deb
systemctl show --value --property ActiveState,UnitFileState slotkeeper-{server,agent} >first-states
sed -i -E 's/, "[^"]*10\.0\.0\.[23]:740."//g; s/10\.0\.0\.1:/127.0.0.1:/g' /etc/slotkeeper/*/*.toml
# The emulated host is too slow for the default timing of consensus.
echo 'profile = "slow"' >>/etc/slotkeeper/server/server.toml
slotkeeper tls ca --dir secrets
slotkeeper tls cert server --dir secrets --host 127.0.0.1
(umask 077; openssl rand -hex 24 >secrets/admin.token)
install -m 640 -g slotkeeper -t /etc/slotkeeper/server secrets/{ca.pem,server.pem,server-key.pem,admin.token}
systemctl enable --now slotkeeper-server
export SLOTKEEPER_TLS_CA=$PWD/secrets/ca.pem SLOTKEEPER_TOKEN_FILE=$PWD/secrets/admin.token
await 120 slotkeeper status
# The emulated host is too slow for the default timeout.
slotkeeper settings set keep_for=10m heartbeat_timeout=30s >/dev/null
slotkeeper tokens create worker-1 --role worker --task-manager worker-1 >worker.token
install -m 640 -g slotkeeper-agent -t /etc/slotkeeper/agent worker.token
install -m 644 secrets/ca.pem /etc/slotkeeper/agent
systemctl enable --now slotkeeper-agent
await 120 agent_has '.state == "active"'
set +e
trap - EXIT
