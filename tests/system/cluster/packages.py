"""Real pip and uv for work without a network. benches/setup uses them too."""

import shutil
from pathlib import Path

from harness import tools

from .services import SYSTEM_PYTHON

PIP = 'python3 -m venv "$SLOTKEEPER_SETUP_DIR" && pip install -r requirements.txt'
UV = 'uv venv "$SLOTKEEPER_SETUP_DIR" && uv pip install -r requirements.txt'


def python_tools(*requirements: str) -> Path:
    """A folder with the program uv, and with the wheels of each `NAME==VERSION` and its dependencies."""
    tools.debian(f"{SYSTEM_PYTHON}:python3", "/usr/bin/pip3:python3-pip", "/var/lib/dpkg/info/python3-venv.list:python3-venv")

    def install(folder: Path) -> None:
        download = [SYSTEM_PYTHON, "-I", "-m", "pip", "download", "--quiet", "--only-binary", ":all:"]
        tools.run_installer(*download, "--dest", folder, *requirements)
        shutil.copy(tools.pypi_folder("uv==0.14.1") / "bin/uv", folder)

    return tools.install_once(f"wheels-{'-'.join(requirements)}".replace("==", "-"), install)


def offline_variables(folder: Path) -> dict[str, str]:
    """With these, a launcher's work finds uv and its packages in a folder of `python_tools`."""
    pip = {"PIP_CONFIG_FILE": "/dev/null", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(folder)}
    uv = {"UV_NO_CONFIG": "1", "UV_OFFLINE": "1", "UV_FIND_LINKS": str(folder)}
    return {"PATH": f"{folder}:/usr/bin:/bin"} | pip | uv
