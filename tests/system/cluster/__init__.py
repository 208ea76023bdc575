"""Results, the store, transfers, history, sweeps, people and privacy on secured servers, with real DuckDB, HAProxy and S3.

The tests of upgrades build earlier releases from the git history.

Needs: root, cgroups, micromamba.
"""
