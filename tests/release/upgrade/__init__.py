"""The last release beside this tree: a rolling upgrade, and the compatibility of commands, answers and metrics.

Needs: the git history; for `flink`, root and a JDK.
"""
