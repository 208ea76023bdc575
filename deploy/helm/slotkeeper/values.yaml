# docs/operating/deploying.md explains the procedures. values.schema.json refuses unknown keys and wrong values.

image:
  # Required: the image that you built from the Dockerfile.
  repository: ""
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# 1, 3, 5 or 7. Fixed at installation.
replicas: 3
clusterDomain: cluster.local
# Set "::" if a pod's only or first address is IPv6. It accepts IPv4 too, but fails on a node that boots with ipv6.disable=1.
listenAddress: 0.0.0.0

tls:
  # "require", "prefer" or "allow" as the server's --tls-mode, or "off".
  mode: require
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Without one the chart makes a CA and a certificate.
  existingSecret: ""
  # More DNS names and IP addresses for the generated certificate, such as those of a load balancer.
  extraNames: []
  extraAddresses: []
  # The lifetime of the generated certificate. The generated CA lasts ten years.
  days: 730

auth:
  # "required", "permissive" or "off", as the server's --auth.
  mode: required
  # A Secret whose key `token` has 32 or more visible characters. Without one the chart makes it.
  existingSecret: ""

# More of the server's configuration file, as TOML. A change restarts the servers one at a time.
config: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Makes the pod with this ordinal join in place of a member whose volume is lost. Give nodeId as a string.
replace: {}
#  ordinal: 1
#  nodeId: "2"

# The folders, logs and results of jobs (docs/operating/store.md). A change restarts the servers one at a time.
store:
  # "replicated", s3://BUCKET/PREFIX, a shared folder from extraVolumeMounts, or "off".
  # By default the cluster keeps its store, and a new one replicates it on the servers' volumes.
  place: ""
  # As the server's --store-size, such as 500GiB. For a replicated store, the default is 3/4 of (storage.size - 2Gi).
  size: ""

# Each server's volume, for the log and a copy of the replicated store. Fixed at installation.
storage:
  # The store leaves 2Gi free, so 10Gi gives a store of 6GiB.
  size: 10Gi
  # By default the cluster's default class.
  className: ""

service:
  type: ClusterIP
  annotations: {}

# Lets the servers start worker pods in these namespaces, for the provider `kubernetes`.
workerNamespaces: []

networkPolicy:
  # Admits only the servers to the peer port.
  enabled: true

# No CPU limit, because a throttled leader misses heartbeats.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# The servers' user and group. "auto" leaves both to the platform, as OpenShift requires.
userId: 10001

# "required": one server on each node. "preferred": servers share a node if they must.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
