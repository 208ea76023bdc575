"""The other tests import the client from its source, so they hold for the wheel only if it has the same files."""

import shutil
import subprocess
import sys

from harness import TOP, tools

SOURCE = TOP / "clients/python"


def test_the_wheel_installs_exactly_the_source(tmp_path):
    # A copy, because setuptools writes beside the source.
    copy = shutil.copytree(SOURCE, tmp_path / "source")
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    tools.run_installer(*pip, "wheel", "--wheel-dir", tmp_path, copy)

    (wheel,) = tmp_path.glob("slotkeeper-*.whl")
    tools.run_installer(*pip, "install", "--no-index", "--no-compile", "--target", tmp_path / "installed", wheel)

    folders = [SOURCE / "slotkeeper", tmp_path / "installed/slotkeeper"]
    subprocess.run(["diff", "--recursive", "--exclude", "__pycache__", *folders], check=True)
