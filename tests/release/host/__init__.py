"""The Debian package and its units on an emulated host with systemd and cgroup v2. Run it alone, because emulation is slow.

Needs: root on Debian for amd64, Go, the git history.
"""
