apiVersion: v2
name: slotkeeper
description: The servers of a Slotkeeper cluster, with TLS and tokens
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
