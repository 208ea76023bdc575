"""The files of deploy/ and docker-compose.yml: alone, with Prometheus, on a private Docker engine, and on a Kubernetes node.

Needs: apt-get, micromamba; for `compose`, root; for `kubernetes`, root and cgroup v1.
"""
