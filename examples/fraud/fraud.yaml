# examples/fraud/run builds the jar, starts Kafka, and applies this file.
name: fraud
jar: ../../target/fraud/fraud.jar
class: FraudDetection
args: ["127.0.0.1:19092", "500"]
config:
  execution.checkpointing.interval: 5s
