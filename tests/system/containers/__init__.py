"""Images and streams with real crun, runc, Podman, docker-registry, umoci, PyTorch and Jupyter.

Needs: root, cgroups, micromamba.
"""
