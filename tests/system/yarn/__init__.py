"""Pools on a real YARN and HDFS, with Kerberos and faults. TEST_PROGRAM names a built `real-providers`.

Needs: root, cargo, Maven, micromamba.
"""
