# actionlint 1.7 does not know this runner of GitHub yet.
self-hosted-runner:
  labels: [ubuntu-26.04]
