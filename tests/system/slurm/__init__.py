"""Slurm's commands beside real Slurm, and with real clients, Open MPI and Lightning.

The clients take 6 GB in Cargo's target folder, which other users must be able to read. `test_differential.py` needs none.

Needs: root, micromamba.
"""
