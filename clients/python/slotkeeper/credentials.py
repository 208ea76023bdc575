"""Recognises Slotkeeper's own contexts and credentials, which no upload may contain. The command line has the same rule."""

from __future__ import annotations

import os
import re
import stat
from pathlib import Path

from .context import root_folders

FILE_BYTES_MAX = 4 << 10
# Other systems' keys begin with `sk_` too. The token of a task ends with a dot and its allocation.
TOKEN_OR_INVITATION = re.compile(r"sk_[0-9a-fA-F]{64}(\.[!-~]*)?|sk-invite-1/\S*")


class Credentials:
    """The credentials of one client, and those that a place or a text gives away."""

    def __init__(self, token: str | None = None, token_file: str | Path | None = None) -> None:
        self._token = token
        places = [*root_folders(), token_file, os.environ.get("SLOTKEEPER_TOKEN_FILE")]
        self._places = {Path(os.path.realpath(place)) for place in places if place}

    def include(self, path: Path, found: os.stat_result) -> bool:
        """Judges one entry of a directory that has no credentials around it. The directory's path is real."""
        if path in self._places:
            return True
        if stat.S_ISDIR(found.st_mode):
            return is_folder_of_credentials(path)
        return stat.S_ISREG(found.st_mode) and found.st_size <= FILE_BYTES_MAX and self._is_credential(path.read_bytes())

    def include_target(self, path: Path) -> bool:
        """Judges any path, by what its links lead to and by the folders around that."""
        real = path.resolve()
        return any(self.include(part, part.stat()) for part in (real, *real.parents))

    def _is_credential(self, content: bytes) -> bool:
        text = content.decode("utf-8-sig", "replace").strip()
        return text == self._token or TOKEN_OR_INVITATION.fullmatch(text) is not None


def is_folder_of_credentials(folder: Path) -> bool:
    """The contexts in a copied home, the credentials of an invited agent, or the CA of a server."""
    if folder.name == "slotkeeper":
        return folder.parent.name == ".config"
    if folder.name == "credentials":
        return os.path.exists(folder.with_name("agent.lock"))
    return folder.name == "tls" and os.path.exists(folder / "ca-key.pem") and os.path.exists(folder.with_name("identity"))
