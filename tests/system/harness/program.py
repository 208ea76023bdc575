"""The program under test, its environment, and the files that it reads."""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from .waiting import PATIENCE_SECONDS

TOP = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).absolute()
PROGRAM = os.path.abspath(os.environ.get("SLOTKEEPER_BIN") or TARGET / "debug/slotkeeper")

ACCESS_VARIABLES = ("SLOTKEEPER_TOKEN", "SLOTKEEPER_TLS_", "SLOTKEEPER_SERVERS", "SLOTKEEPER_CONTEXT", "SLOTKEEPER_INVITE")


def clean_environment() -> dict[str, str]:
    """The variables of this process, without the addresses and credentials of a real cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith(ACCESS_VARIABLES)}


def create_certificates(folder: Path, host: str = "127.0.0.1", program: str = PROGRAM) -> None:
    """Writes a new CA as ca.pem, and its certificate for `host` as server.pem and server-key.pem."""
    for words in (["ca"], ["cert", "server", "--host", host]):
        command = [program, "tls", *words, "--dir", str(folder)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        assert done.returncode == 0, done.stderr


def write_toml(file: Path, keys: Mapping[str, object]) -> Path:
    file.write_text("".join(f"{key} = {toml_value(value)}\n" for key, value in keys.items()))
    return file


def toml_value(value: object) -> str:
    """JSON's strings, numbers, booleans and lists are TOML too."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {toml_value(inner)}" for key, inner in value.items()) + "}"
    return json.dumps(value, default=str)
