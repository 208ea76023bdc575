"""Real Kafka, HDFS, Kerberos, YARN, S3, Keycloak and Kubernetes, which several suites use."""
