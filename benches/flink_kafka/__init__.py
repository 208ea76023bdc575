"""The job, the load and the systems of benches/flink-kafka."""
