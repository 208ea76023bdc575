# Build the jar first: flink/build "$FLINK_HOME" target/examples.jar examples/flink
name: alerts
jar: ../../target/examples.jar
class: FraudAlerts
parallelism: 1
savepoints: {every: 1h, keep: 3}
