"""The plug-in and `slotkeeper flink` against real Flink. `--flink VERSION` selects it, as for flink/fetch.

Needs: a JDK, Maven, micromamba.
"""
