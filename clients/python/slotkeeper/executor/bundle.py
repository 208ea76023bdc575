"""What each task of an executor starts with: its command, the runner, the shared parts, and the script's surroundings."""

from __future__ import annotations

import base64
import functools
import importlib.util
import io
import marshal
import os
import pkgutil
import sys
import zipfile
from collections.abc import Collection
from pathlib import Path
from typing import Any

import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

from ..batches import add_inputs, named_inputs
from ..credentials import Credentials
from ..folder import DIR_BYTES_MAX, Folder
from .payload import Part, size_of
from .runner import OUTCOMES, STORED_PARTS
from .script import CALLER_PACKAGE, TASK_PACKAGE

RUNNER = ".slotkeeper-runner.zip"
# The outcomes exist from the start, so that the caller can wait for them.
START = f""": >{OUTCOMES}
for python; do command -v "$python" >/dev/null && exec "$python" {RUNNER}; done
echo "found none of $*; name an interpreter with the option python" >&2; exit 127"""
START_IN_SETUP = f'set -- "$SLOTKEEPER_SETUP_DIR/bin/python3" "$@"\n{START}'
# The bytecode of another version can crash the interpreter.
MAIN = f"""import os, sys
if sys.version_info[0] < 3 or __import__("importlib.util").util.MAGIC_NUMBER != {importlib.util.MAGIC_NUMBER!r}:
    sys.exit("the caller has Python {sys.version_info[0]}.{sys.version_info[1]}, but %s is %s" % (sys.executable, sys.version))
sys.path[0] = os.path.abspath(sys.path[0])
from {TASK_PACKAGE}.runner import main
main()
"""


def command(python: str | Path | None, *, has_setup: bool) -> list[str | Path]:
    if python:
        return ["sh", "-c", START, "sh", python]
    pythons = [sys.executable, f"python3.{sys.version_info.minor}", "python3"]
    return ["sh", "-c", START_IN_SETUP if has_setup else START, "sh", *pythons]


def compiled(module: str) -> bytes:
    """Python would compile a source in an archive at each start of a task."""
    spec: Any = importlib.util.find_spec(module)
    return importlib.util.MAGIC_NUMBER + bytes(12) + marshal.dumps(spec.loader.get_code(module))


@functools.cache
def runner_archive() -> bytes:
    """It has the caller's cloudpickle, because the two sides need the same version."""
    cloudpickle_modules = [module.name for module in pkgutil.iter_modules(cloudpickle.__path__)]
    packages = [
        (CALLER_PACKAGE, TASK_PACKAGE, ["runner", "script", "effects", "spawned"]),
        ("cloudpickle", "cloudpickle", ["__init__", *cloudpickle_modules]),
    ]
    files = {"__main__.py": MAIN.encode(), f"{TASK_PACKAGE}/__init__.py": b""}
    for source, target, modules in packages:
        files.update({f"{target}/{module}.pyc": compiled(f"{source}.{module}") for module in modules})

    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return content.getvalue()


class Sources:
    """The `dir` and the `files` as the first job has them. The store may drop them with that job, so they are kept here."""

    def __init__(self, options: dict[str, Any], credentials: Credentials) -> None:
        self.settings = surroundings(options)
        self._files = add_inputs([], named_inputs(options["files"], credentials))
        self.folder = None if options.get("dir") is None else Folder(options["dir"], credentials)
        if self.folder:
            self.folder.freeze()

    def restore_files(self, top: Path) -> list[Path]:
        top.mkdir()
        for file in self._files:
            path = top / str(file["path"])
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(base64.b64decode(str(file["content"])))
            path.chmod(0o755 if file["executable"] else 0o644)
        return sorted(top.iterdir())


def add_files(
    options: dict[str, Any], scratch: Path, parts: Collection[Part], folder: Folder | None
) -> dict[int, tuple[int, int]]:
    """Adds the runner, the `folder` and the `parts` to the options of `submit`. Returns each stored part's offset and size."""
    (scratch / RUNNER).write_bytes(runner_archive())
    options["files"], options["dir"] = [*options["files"], scratch / RUNNER], folder
    if not parts or size_of(parts) + sum(entry.size for entry in (folder.entries if folder else ())) > DIR_BYTES_MAX:
        return {}

    places, path = {}, scratch / "parts" / STORED_PARTS
    path.parent.mkdir()
    with path.open("wb") as file:
        for part in sorted(parts, key=lambda part: part.number):
            places[part.number] = (file.tell(), len(part.data))
            file.write(part.data)
    options["dir"] = folder.with_file(path) if folder else path.parent
    return places


def surroundings(options: dict[str, Any]) -> dict[str, Any]:
    """The settings with which a task imitates this program. A path inside `dir` becomes a relative one."""
    top = None if options.get("dir") is None else Path(options["dir"]).resolve()

    def in_task(path: str) -> str | None:
        resolved = Path(path).resolve()
        # A virtual environment in the folder does not work on another machine.
        is_installed = resolved.is_relative_to(prefix := Path(sys.prefix).resolve()) and top in prefix.parents
        return str(resolved.relative_to(top)) if top and resolved.is_relative_to(top) and not is_installed else None

    main = sys.modules["__main__"]
    file, spec = getattr(main, "__file__", None), getattr(main, "__spec__", None)
    return {
        "path": list(dict.fromkeys([*filter(None, map(in_task, sys.path)), "."])),
        "file": file and (in_task(file) or os.path.abspath(file)),
        "package": spec.parent if spec else None,
        "argv": list(sys.argv),
        "signal": str(options.get("signal") or "").partition("@")[0].upper().removeprefix("SIG"),
    }
