"""Lists a local folder without credentials and what its ignore files name, and writes it as a tar stream.

The archive has no times and no owners, so equal content gives equal chunks. The times follow it.
"""

from __future__ import annotations

import copy
import json
import logging
import os
import stat
import tarfile
import tempfile
import weakref
import zlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from .batches import INPUT_BYTES_MAX, INPUT_FILES_MAX, add_inputs, walk
from .credentials import Credentials
from .ignore import IGNORE_FILE, Rules, global_rules
from .results import named

DIR_BYTES_MAX, DIR_ENTRIES_MAX = 512 << 20, 100_000
CHUNK_BYTES_MIN, CHUNK_BYTES_MAX = 768 << 10, 2 << 20
# A chunk ends after one in so many files, chosen by its name. So a changed file moves no later boundary.
FILES_PER_CUT = 16


class Entry(NamedTuple):
    """A file, a directory or a symbolic link. Only a file has a size."""

    path: str
    mode: int
    size: int


class Folder:
    """What is sent of a folder. Each directory comes before its entries."""

    def __init__(self, folder: str | Path, credentials: Credentials) -> None:
        # `Path("")` is the current directory, which an unset variable must not send.
        if not os.path.isdir(folder):
            raise NotADirectoryError(f"`dir`: {os.fspath(folder)!r} is not a folder")
        self._top = Path(folder).resolve()
        if credentials.include_target(self._top):
            raise ValueError(f"`dir`: {self._top} holds Slotkeeper's credentials, which are never uploaded")
        self._credentials = credentials
        self._skipped: list[str] = []
        self._ignored: list[str] = []
        self._withheld: list[str] = []
        self._times_ns: dict[str, int] = {}
        self._added: dict[str, Path] = {}
        # The offset and the size of each entry's part of the tar stream in the file of `freeze`.
        self._frozen: dict[str, tuple[int, int]] = {}
        # As for git, the files above the folder count only within a repository.
        self._is_in_repository = any((above / ".git").exists() for above in (self._top, *self._top.parents))
        rules = Rules(global_rules(self._top))
        for above in reversed(self._top.parents) if self._is_in_repository else ():
            rules = rules.enter(above, is_in_repository=True)
        self.entries = list(islice(self._list("", rules), DIR_ENTRIES_MAX + 1))
        self._size = sum(entry.size for entry in self.entries)
        self._check_size()
        self._outer_links = [entry.path for entry in self.entries if stat.S_ISLNK(entry.mode) and self._leads_out(entry.path)]
        if self._withheld:
            logging.getLogger("slotkeeper").warning("`dir` leaves out Slotkeeper's credentials: %s", named(self._withheld))
        if self._ignored:
            logging.getLogger("slotkeeper").warning("`dir` leaves out what is ignored: %s", named(self._ignored))

    def _list(self, prefix: str, rules: Rules) -> Iterator[Entry]:
        directory = self._top / prefix
        rules = rules.enter(directory, self._is_in_repository)
        for name in sorted(os.listdir(directory)):
            source = directory / name
            found = source.lstat()
            if name == ".git":
                continue
            if rules.ignores(source, stat.S_ISDIR(found.st_mode)):
                self._ignored.append(prefix + name)
                continue
            if self._credentials.include(source, found):
                self._withheld.append(prefix + name)
                continue
            if stat.S_IFMT(found.st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
                self._skipped.append(prefix + name)
                continue
            self._times_ns[prefix + name] = found.st_mtime_ns
            yield Entry(prefix + name, found.st_mode, found.st_size if stat.S_ISREG(found.st_mode) else 0)
            if stat.S_ISDIR(found.st_mode):
                yield from self._list(f"{prefix}{name}/", rules.for_child(source))

    def freeze(self) -> None:
        """Copies the content into a file without a name, so that all later uploads are equal."""
        self._copy = tempfile.TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, self._copy.close).atexit = False
        for entry in self.entries:
            offset = self._copy.tell()
            self._copy.writelines(self._pieces(entry))
            self._frozen[entry.path] = (offset, self._copy.tell() - offset)

    def with_file(self, file: Path) -> Folder:
        """A folder that also sends a file from elsewhere to the store, as if it were at the top."""
        found, folder = file.stat(), copy.copy(self)
        folder._added, folder._times_ns = {file.name: file}, {**self._times_ns, file.name: found.st_mtime_ns}
        folder.entries = [*self.entries, Entry(file.name, found.st_mode, found.st_size)]
        folder._size += found.st_size
        folder._check_size()
        return folder

    def source(self, path: PurePosixPath) -> Path | None:
        """The local file that is sent as `path`."""
        name = str(path)
        if name not in self._times_ns or not (self._top / name).is_file():
            return None
        return self._top / name

    def leave_out(self, secret_files: Collection[Path]) -> None:
        """A secret goes only into its variable, and never onto a worker's disk. The paths are resolved."""
        found = [entry for entry in self.entries if self._top / entry.path in secret_files] if secret_files else []
        for entry in found:
            self.entries.remove(entry)
            self._size -= entry.size
        if found:
            paths = named([entry.path for entry in found])
            logging.getLogger("slotkeeper").warning("`dir` leaves out the files of secrets: %s", paths)

    def _check_size(self) -> None:
        if not self.entries:
            raise ValueError(f"{self._top} has nothing to send: it is empty, or its ignore files name everything")
        if len(self.entries) > DIR_ENTRIES_MAX:
            part, count = largest_part((entry.path, 1) for entry in self.entries)
            problem = f"{DIR_ENTRIES_MAX} files, and `{part}` has at least {count}"
        elif self._size > DIR_BYTES_MAX:
            part, size = largest_part((entry.path, entry.size) for entry in self.entries)
            problem = f"512 MiB, and `{part}` has {size >> 20} MiB"
        else:
            return
        raise ValueError(f"{self._top}: a folder has at most {problem}; name what the job does not need in `{IGNORE_FILE}`")

    def doubts(self) -> Iterator[str]:
        if self._skipped:
            yield f"`dir` leaves out sockets, pipes and devices: {named(self._skipped)}"
        if self._outer_links:
            yield f"`dir` has links that lead out of it: {named(self._outer_links)}"

    def _leads_out(self, path: str) -> bool:
        link = self._top / path
        return os.path.isabs(os.readlink(link)) or not Path(os.path.realpath(link)).is_relative_to(self._top)

    def add_to(self, inputs: list[dict[str, object]]) -> None:
        """For a cluster without a store. Only files travel, so a link becomes a copy and an empty directory gets `.keep`."""
        if self._size > INPUT_BYTES_MAX or len(self.entries) > INPUT_FILES_MAX:
            raise ValueError(
                f"{self._top} has {self._size} bytes in {len(self.entries)} files, and without a store a folder has at most "
                f"1 MiB in {INPUT_FILES_MAX} files; give all servers the option `store`"
            )
        taken = {file["path"] for file in inputs}
        parents = {entry.path.rpartition("/")[0] for entry in self.entries}
        leaves = [entry for entry in self.entries if entry.path not in taken and entry.path not in parents]
        files = [path for path, mode, _ in leaves if not stat.S_ISDIR(mode)]
        files = [path for path in files if not self._credentials.include_target(self._top / path)]
        # The agent gives the files their times in this order, which is what `make` compares.
        files.sort(key=lambda path: self._times_ns[path])
        add_inputs(inputs, (found for path in files for found in walk(self._top / path, PurePosixPath(path), self._credentials)))
        inputs += ({"path": f"{path}/.keep", "content": ""} for path, mode, _ in leaves if stat.S_ISDIR(mode))

    def chunks(self) -> Iterator[bytes]:
        """The tar stream. Files are read as it goes, so it holds only a few chunks at a time."""
        buffer = bytearray()
        for entry in self.entries:
            # A large file gets chunks of its own, which stay as they are when its neighbours change.
            is_large = entry.size >= CHUNK_BYTES_MIN
            if is_large:
                yield from cut(buffer, 1)
            for piece in self._pieces(entry):
                buffer += piece
                yield from cut(buffer, CHUNK_BYTES_MAX)
            if is_large or (len(buffer) >= CHUNK_BYTES_MIN and zlib.crc32(os.fsencode(entry.path)) % FILES_PER_CUT == 0):
                yield from cut(buffer, 1)
        buffer += bytes(2 * tarfile.BLOCKSIZE)
        yield from cut(buffer, 1)

        attributes = [(entry.mode & 0o777, *divmod(self._times_ns[entry.path], 10**9)) for entry in self.entries]
        yield from cut(bytearray(json.dumps(attributes).encode()), 1)

    def _pieces(self, entry: Entry) -> Iterator[bytes]:
        if entry.path in self._frozen:
            offset, size = self._frozen[entry.path]
            self._copy.seek(offset)
            yield from (self._copy.read(min(left, CHUNK_BYTES_MAX)) for left in range(size, 0, -CHUNK_BYTES_MAX))
            return

        source = self._added.get(entry.path) or self._top / entry.path
        header = tarfile.TarInfo(entry.path)
        header.mode = 0o755 if entry.mode & stat.S_IXUSR else 0o644
        header.size = entry.size
        if stat.S_ISDIR(entry.mode):
            header.type = tarfile.DIRTYPE
        elif stat.S_ISLNK(entry.mode):
            header.type = tarfile.SYMTYPE
            header.linkname = os.readlink(source)
        yield header.tobuf(tarfile.GNU_FORMAT)
        if left := entry.size:
            with source.open("rb") as file:
                while left:
                    if not (piece := file.read(min(left, CHUNK_BYTES_MAX))):
                        raise ValueError(f"{source} has shrunk while it was read")
                    left -= len(piece)
                    yield piece
            yield bytes(-entry.size % tarfile.BLOCKSIZE)


def cut(buffer: bytearray, at_least: int) -> Iterator[bytes]:
    """Takes chunks from the front while the buffer has so many bytes."""
    while len(buffer) >= at_least:
        yield bytes(buffer[:CHUNK_BYTES_MAX])
        del buffer[:CHUNK_BYTES_MAX]


def largest_part(amounts: Iterable[tuple[str, int]]) -> tuple[str, int]:
    """The entry at the top of the folder that has most, with its amount."""
    parts: Counter[str] = Counter()
    for path, amount in amounts:
        parts[path.partition("/")[0]] += amount
    return parts.most_common(1)[0]
