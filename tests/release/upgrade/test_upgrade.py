"""Upgrades a cluster from the last release to this tree, by the steps of docs/operating/upgrading.md.

An unfinalized cluster starts below the feature level of the last release, and its first new leader must raise it to that level.

The work `load` needs the example `slotkeeper-chaos`. The work `flink` needs root, a JDK, and pip for the first download of Flink,
and other users must be able to read Cargo's target folder.
"""

import pytest

from .under_flink import UpgradeUnderFlink
from .under_load import UpgradeUnderLoad


@pytest.mark.parametrize("unfinalized", [False, True], ids=["current", "unfinalized"])
@pytest.mark.parametrize("work", ["load", "flink"])
def test_running_work_survives_an_upgrade_and_a_rollback(sandbox, last_release, pytestconfig, work, unfinalized):
    if work == "flink":
        upgrade = UpgradeUnderFlink(sandbox, last_release, unfinalized, pytestconfig.getoption("flink"))
    else:
        upgrade = UpgradeUnderLoad(sandbox, last_release, unfinalized)

    upgrade.upgrade_servers()
    upgrade.roll_back_and_upgrade_again()
    upgrade.finalize()
    upgrade.finish_work()
