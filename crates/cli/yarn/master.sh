# shellcheck shell=bash
#
# The end of the script of the ApplicationMaster's container.

# YARN's default check kills a container that maps over 2.1 times its memory, so each large reservation has a limit.
export MALLOC_ARENA_MAX=1 MIMALLOC_ARENA_RESERVE=32MiB TOKIO_WORKER_THREADS=1
exec "${JAVA_HOME:+$JAVA_HOME/bin/}java" -Xms32m -Xmx160m -Xss512k -XX:CompressedClassSpaceSize=32m -XX:ReservedCodeCacheSize=32m \
  -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:+ExitOnOutOfMemoryError ${KRB5_CONFIG:+"-Djava.security.krb5.conf=$KRB5_CONFIG"} \
  -classpath "master.jar:$HADOOP_CLASSPATH" io.slotkeeper.yarn.Master
