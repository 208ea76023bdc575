"""Results, the store, transfers, history, sweeps, people, privacy and the dashboard, with real DuckDB, HAProxy and S3.

The tests of upgrades build earlier releases from the git history.

Needs: root, cgroups, micromamba.
"""
