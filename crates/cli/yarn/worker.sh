# shellcheck shell=bash
#
# The end of the script of a worker's container.

# The file holds the worker's token, and the token with which YARN has fetched the program. Jobs need neither.
rm "$HADOOP_TOKEN_FILE_LOCATION"
unset HADOOP_TOKEN_FILE_LOCATION

export SLOTKEEPER_ADDRESS=${SLOTKEEPER_ADDRESS:-$NM_HOST} SLOTKEEPER_WORK_DIR=$PWD/work
[ ! -e agent.toml ] || export SLOTKEEPER_AGENT_CONFIG=$PWD/agent.toml
[ ! -e flink.zip ] || export SLOTKEEPER_FLINK_HOME=$PWD/flink.zip

# YARN's default check kills a container that maps over 2.1 times its memory.
# Without limits, the agent and its supervisor each map over 1 GiB, and a small JVM over 2 GiB.
export MALLOC_ARENA_MAX=1 MIMALLOC_ARENA_RESERVE=32MiB

# Flink inherits few of the agent's variables, so it gets a JAVA_HOME whose `java` sets the limits.
if [ -n "${SLOTKEEPER_FLINK_HOME:-}" ]; then
  mkdir -p java/bin
  for entry in "${JAVA_HOME:?Flink needs JAVA_HOME on the node}"/{*,bin/*}; do
    name=${entry#"$JAVA_HOME/"}
    [[ $name == bin || $name == bin/java ]] || ln -s "$entry" "java/$name"
  done
  {
    echo '#!/bin/bash'
    echo 'export MALLOC_ARENA_MAX=2'
    [ -z "${HADOOP_USER_NAME:-}" ] || printf '[[ -v HADOOP_USER_NAME ]] || export HADOOP_USER_NAME=%q\n' "$HADOOP_USER_NAME"
    printf 'exec %q -XX:MaxRAM=%dm -XX:CompressedClassSpaceSize=128m "$@"\n' "$JAVA_HOME/bin/java" "$CONTAINER_MEMORY_MIB"
  } >java/bin/java
  chmod +x java/bin/java
  export JAVA_HOME=$PWD/java
fi

exec "$PWD/slotkeeper" agent
