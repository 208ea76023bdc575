"""Installs the packages of tests/pyproject.toml, and becomes pytest. `tests/run` starts it."""

import os
import sys
import tomllib

from . import TOP, tools

project = tomllib.loads((TOP / "tests/pyproject.toml").read_text())
for requirement in project["dependency-groups"]["test"]:
    tools.put_on_path(tools.pypi_folder(requirement), "PYTHONPATH")

os.execv(sys.executable, [sys.executable, "-P", "-m", "pytest", *sys.argv[1:]])
