# slotkeeper flink apply examples/flink/orders.yaml --storage-dir DIR
name: orders
sql: orders.sql
config:
  execution.checkpointing.interval: 10s
