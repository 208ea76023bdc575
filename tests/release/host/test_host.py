import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize("part", ["units", "freezer", "mounts", "containers", "apparmor", "first-cluster"])
def test_the_package_works_in_a_booted_system(program, root, part):
    """The checks are shell scripts, because the emulated system has no Python. `run` describes the parts."""
    assert subprocess.run([Path(__file__).with_name("run"), part]).returncode == 0
