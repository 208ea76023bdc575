"""Reads the files of `env_files` as the command line does. No message contains a value."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePath
from typing import TypedDict, Union

from .values import decode_text

SECRETS_MAX, SECRET_BYTES_MAX = 64, 64 << 10

EnvFiles = Mapping[str, Union[str, PurePath]]


class EnvFile(TypedDict, total=False):
    """A stored secret, and the file on the submitter's machine that it came from."""

    secret_id: str
    path: str


class Secret:
    """It is no tuple, whose `repr` would show the value."""

    def __init__(self, path: Path, value: str) -> None:
        self.path, self.value = path, value


def check_count(count: int) -> None:
    if count > SECRETS_MAX:
        raise ValueError(f"a job has at most {SECRETS_MAX} secrets, not {count}")


def read_secrets(env_files: EnvFiles | None, confirmed: bool) -> dict[str, Secret]:
    if env_files is not None and not isinstance(env_files, Mapping):
        raise TypeError("`env_files` maps the name of each variable to a file that holds only its value")
    check_count(len(env_files or {}))
    return {name: read_secret(name, Path(path).expanduser(), confirmed) for name, path in (env_files or {}).items()}


def read_secret(name: str, path: Path, confirmed: bool) -> Secret:
    # The message leaves out the path, because a caller may have passed the value in its place.
    source = f"the file of `{name}` in `env_files`"
    if not path.is_file():
        raise FileNotFoundError(f"{source} is missing, or is not a regular file")
    with path.open("rb") as file:
        content = file.read(SECRET_BYTES_MAX + 1)

    text = decode_text(content, source) if len(content) <= SECRET_BYTES_MAX else ""
    # Editors add a line end to a single line, but OpenSSH refuses a key without its last one.
    has_several_lines = "\n" in text.rstrip("\r\n")
    value = text if has_several_lines else text.rstrip("\r\n")

    if not value or "\0" in value:
        raise ValueError(f"{source} must hold 1 byte to 64 KiB of UTF-8 text without NUL")
    if re.search(rf"^[ \t]*(export )?{re.escape(name)}[ \t]*=", value, re.MULTILINE):
        raise ValueError(f"{source} has a line `{name}=...`; it must hold only the value")
    if is_list_of_variables(value):
        raise ValueError(f"{source} is a list of variables; it must hold only the value")
    if value != value.strip() and not has_several_lines and not confirmed:
        raise ValueError(
            f"the blanks at the start or the end of {source} are part of the value (if it is meant, set `confirmed`)"
        )
    return Secret(path.resolve(), value)


def is_list_of_variables(text: str) -> bool:
    lines = [line for line in map(str.strip, text.split("\n")) if line and not line.startswith("#")]
    # A password may contain `=`, and Base64 may end with it.
    assignment = r"[A-Z0-9_]{2,}\s*=+[^=].*" if len(lines) == 1 else r"\w+\s*=.*"
    return bool(lines) and all(re.fullmatch(f"(export )?{assignment}", line, re.ASCII) for line in lines)


def recorded_paths(env_files: Iterable[EnvFile]) -> set[Path]:
    return {Path(file["path"]) for file in env_files if "path" in file}
