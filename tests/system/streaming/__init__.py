"""`flink apply` with real Kafka, S3 (SeaweedFS), HDFS, Kerberos, Prometheus and images.

CI_SEED orders the faults, and SLOTKEEPER_FLINK_STEPS limits their number.

Needs: root, cgroups, Maven, micromamba.
"""
