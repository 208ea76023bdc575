# shellcheck shell=bash
#
# Installs what the tests and the benchmark of Flink with Kafka need. To be sourced at the top of the repository.

# shellcheck source=tests/system/containers/tools.sh
. tests/system/containers/tools.sh

use_jdk_for_hadoop
install_missing mvn:maven krb5kdc:krb5-kdc kadmin.local:krb5-admin-server curl:curl jq:jq
from_conda weed seaweedfs seaweedfs
unpack prometheus
PATH="$tools/prometheus/usr/bin:$PATH"
tests/system/counterparts/fetch kafka hadoop hadoop-client {connector,s3}-{1.20,2.2,2.3} >/dev/null
flink/fetch 1.20 >/dev/null
flink/fetch 2.2 >/dev/null
flink/fetch 2.3 >/dev/null
# Nothing of a real account may reach the run.
unset "${!AWS_@}"
