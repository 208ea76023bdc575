"""Reads the contexts that `slotkeeper login` writes: the servers, the CA and the token of one cluster each."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

NAME = re.compile(r"(?!\.)[A-Za-z0-9._-]{1,64}")
# It has no scheme, so the token is never sent without TLS.
ADDRESS = re.compile(r"(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):([0-9]{1,5})")


def is_address(text: object) -> bool:
    found = ADDRESS.fullmatch(text) if isinstance(text, str) else None
    return found is not None and 0 < int(found[1]) < 1 << 16


class Context:
    """The folder of one context."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.ca_file, self.token_file, self._servers_file = folder / "ca.pem", folder / "token", folder / "servers"

    def servers(self) -> list[str]:
        try:
            servers = self._servers_file.read_text(encoding="utf-8-sig", errors="replace").split()
        except OSError as error:
            raise ValueError(f"cannot read the servers of the context: {error}") from error
        if not servers or not all(map(is_address, servers)):
            raise ValueError(f"{self._servers_file} must hold one HOST:PORT on each line")
        return servers

    def preferred(self) -> str | None:
        """The address at which a command last found the leader. It is only a hint."""
        try:
            return (self._folder / "preferred").read_text(encoding="utf-8-sig", errors="replace").strip()
        except OSError:
            return None

    def is_fixed(self) -> bool:
        """Whether the servers name a tunnel or a load balancer, and so do not follow the members."""
        return os.path.exists(self._folder / "fixed")

    def save_servers(self, servers: Sequence[str]) -> None:
        """Replaces the file in one step if it differs. A folder that cannot be written stays as it is."""
        with suppress(ValueError):
            if self.servers() == list(servers):
                return

        import tempfile

        with suppress(OSError):
            # A file that root writes under `sudo` would lock the folder's owner out.
            if os.name == "posix" and self._folder.stat().st_uid != os.geteuid():
                return
            descriptor, draft = tempfile.mkstemp(prefix=".servers.", dir=self._folder)
            try:
                with open(descriptor, "w", encoding="utf-8") as file:
                    file.writelines(f"{server}\n" for server in servers)
                    file.flush()
                    os.fsync(descriptor)
                os.replace(draft, self._servers_file)
            finally:
                Path(draft).unlink(missing_ok=True)


def root_folders() -> list[Path]:
    """Where contexts may be. Only the first folder is in use."""
    bases = (os.environ.get("XDG_CONFIG_HOME", ""), os.path.expanduser("~/.config"))
    return [Path(base, "slotkeeper") for base in bases if os.path.isabs(base)]


def current_context() -> Context | None:
    """The context that SLOTKEEPER_CONTEXT names, or else the current one. None if neither is set."""
    root, source = next(iter(root_folders()), None), "SLOTKEEPER_CONTEXT"
    name = os.environ.get(source, "").strip()
    if not name and root:
        source = str(root / "current")
        try:
            name = Path(source).read_text(encoding="utf-8-sig", errors="replace").strip()
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise ValueError(f"cannot read the name of the current context: {error}") from error
    if not name:
        return None
    if not NAME.fullmatch(name):
        raise ValueError(f"{source} must hold a context's name: 1 to 64 letters, digits, `.`, `_` or `-`, with no dot first")
    if root is None or not os.path.isdir(root / "contexts" / name):
        raise ValueError(f"{source} names the context `{name}`, which does not exist; see `slotkeeper contexts list`")
    return Context(root / "contexts" / name)
