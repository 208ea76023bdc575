"""Damages the servers' copies of the store, and checks them on disk, because `logs` and `cp` ask the agents first."""

import contextlib
import hashlib
import random
import shutil
import subprocess
from pathlib import Path

from harness import wait_for
from hosts import Hosts

REPAIR_SECONDS = 120


def content_of(file: Path) -> bytes | None:
    """The cluster may remove an object at any time."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return None


def hash_of(file: Path) -> bytes | None:
    content = content_of(file)
    return None if content is None else hashlib.sha256(content).digest()


def copies_with(folder: Path, job: str, result: str) -> int:
    """A small result lies in one chunk, as it is."""
    chunks = (store.glob(f"jobs/{job}@*/chunks/*") for store in folder.glob("server-*/store"))
    return sum(any(result.encode() in (content_of(file) or b"") for file in files) for files in chunks)


class Copies:
    """The logs and results that the store has at the start must stay on every server."""

    def __init__(self, fleet: Hosts) -> None:
        self.fleet = fleet
        self.stores = [fleet.folder / f"server-{index}/store" for index in range(len(fleet.servers))]
        self.kept = {file.relative_to(store): hash_of(file) for store in self.stores for file in store.glob("jobs/*/*/*")}
        assert self.kept, "the servers' disks have no results"
        self.damaged: dict[Path, bytes | None] = {}
        self.damaged_server: int | None = None
        self.check()

    def hide(self, server: int) -> None:
        """As after the failure of a disk, the folder is empty and takes no write."""
        subprocess.run(["mount", "-t", "tmpfs", "-o", "ro", "tmpfs", self.stores[server]], check=True)

    def lose(self, server: int) -> None:
        # A write that is under way may still add a file.
        shutil.rmtree(self.stores[server].rename(self.fleet.folder / f"lost-{random.getrandbits(32)}"), ignore_errors=True)

    def damage(self, server: int, rng: random.Random) -> None:
        """Flips a bit in a quarter of the objects, and cuts another quarter short."""
        store, self.damaged_server = self.stores[server], server
        files = sorted([*store.glob("*/*/*/*"), *store.glob("history/*")])
        for number, file in enumerate(rng.sample(files, len(files) // 2)):
            with contextlib.suppress(FileNotFoundError), file.open("r+b", buffering=0) as opened:
                middle = len(content := opened.read()) // 2
                opened.seek(middle)
                if number % 2:
                    opened.truncate()
                else:
                    opened.write(bytes([content[middle] ^ 1]))
                self.damaged[file] = hashlib.sha256(content).digest()

    def alarms(self) -> set[str]:
        return {code for code in self.fleet.alarm_codes() if code.startswith("store_")}

    def read_all_on(self, server: int) -> None:
        """Only a read finds a flipped bit, and the leader reads its own copy. A backup fails if an object is beyond repair."""
        fleet = self.fleet
        if fleet.leader() != server:
            (member,) = (one for one in fleet.api("/v1/cluster")["members"] if one["api_addr"] == fleet.servers[server])
            fleet.output("transfer-leadership", "--to", member["node_id"])
        fleet.output("backup", "--with-store", fleet.folder / "cluster.backup")

    def problems(self) -> list:
        if alarms := self.alarms():
            return sorted(alarms)
        found = [copy for copy in self.fleet.cli("store", "status")["copies"] if copy["state"] != "complete"]
        found += [store / key for store in self.stores for key, intact in self.kept.items() if hash_of(store / key) != intact]
        return found + [file for file, intact in self.damaged.items() if hash_of(file) not in (intact, None)]

    def check(self) -> None:
        """Afterwards all copies are whole, so the faults of several rounds never add up to a loss."""
        if self.damaged_server is not None:
            wait_for("the end of the store's alarms", lambda: not self.alarms(), REPAIR_SECONDS, 1)
            self.read_all_on(self.damaged_server)
        try:
            wait_for("the repair", lambda: not self.problems(), REPAIR_SECONDS, 2)
        except TimeoutError:
            raise AssertionError(f"the store is not repaired: {self.problems()[:10]}") from None
        self.damaged, self.damaged_server = {}, None
