# slotkeeper flink apply examples/flink/visits.yaml --storage-dir DIR
#
# The agents' `python3` needs the package `apache-flink` in the version of their Flink.
name: visits
python: visits.py
args: [--label, visits]
config:
  execution.checkpointing.interval: 10s
  python.client.executable: python3
  python.executable: python3
