"""Each provider of pools against the real system: its contract, and that no work outlives its worker.

The filter `process`, `webhook`, `docker` or `kubernetes` selects one. TEST_PROGRAM names a built `real-providers`.

Needs: cargo; a Docker engine; for Kubernetes root, cgroup v1 and micromamba.
"""
