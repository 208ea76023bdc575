"""One member of a gang. In each step rank 0 adds a number from every other rank, and writes a checkpoint.

Arguments: the shared folder, and the number of steps.
"""

import fcntl
import os
import socket
import sys
import time
from pathlib import Path

FOLDER, STEPS, RANK = Path(sys.argv[1]), int(sys.argv[2]), int(os.environ["RANK"])
MASTER = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))


def lead() -> None:
    listener, checkpoint = socket.create_server(MASTER), FOLDER / "checkpoint"
    others = [listener.accept()[0].makefile("rw") for _ in range(int(os.environ["WORLD_SIZE"]) - 1)]
    done, total = map(int, checkpoint.read_text().split()) if checkpoint.exists() else (0, 0)
    for step in range(done + 1, STEPS + 1):
        for other in others:
            print(step, file=other, flush=True)
            total += int(other.readline())
        (FOLDER / "next").write_text(f"{step} {total}")
        (FOLDER / "next").replace(checkpoint)
        if not (FOLDER.parent / "hurry").exists():
            time.sleep(0.5)
    for other in others:
        print(0, file=other, flush=True)


def connect() -> socket.socket:
    for _ in range(600):
        try:
            return socket.create_connection(MASTER)
        except OSError:
            time.sleep(0.5)
    sys.exit("rank 0 does not answer")


def follow() -> None:
    master = connect().makefile("rw")
    while step := int(master.readline()):
        print(step * RANK, file=master, flush=True)


with open(FOLDER / f"{RANK}.lock", "w") as lock:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        (FOLDER / f"{os.environ['SLOTKEEPER_ALLOCATION_ID']}.twice").touch()
    (follow if RANK else lead)()
