"""One member of a gang. In each step rank 0 adds a number from every other rank, and writes a checkpoint.

Arguments: the shared folder, and the number of steps. Its output and its record are like those of task.sh.
"""

import fcntl
import os
import signal
import socket
import sys
import time
from pathlib import Path
from typing import NoReturn

SHARED, STEPS, RANK = Path(sys.argv[1]), int(sys.argv[2]), int(os.environ["RANK"])
MASTER = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
JOB, ATTEMPT, MACHINE = (os.environ[f"SLOTKEEPER_{name}"] for name in ("JOB_ID", "ATTEMPT", "TASK_MANAGER_ID"))


def say(*words: object) -> None:
    line = " ".join(map(str, [time.clock_gettime(time.CLOCK_BOOTTIME), *words])) + "\n"
    os.write(1, line.encode())
    with open(SHARED / f"{os.environ['SLOTKEEPER_ALLOCATION_ID']}.record", "a") as record:
        record.write(line)


def end(how: str, status: int) -> NoReturn:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    say("end", how, status)
    os._exit(status)


def lead() -> None:
    listener, checkpoint = socket.create_server(MASTER), SHARED / f"{JOB}.checkpoint"
    others = [listener.accept()[0].makefile("rw") for _ in range(int(os.environ["WORLD_SIZE"]) - 1)]
    done, total = map(int, checkpoint.read_text().split()) if checkpoint.exists() else (0, 0)
    for step in range(done + 1, STEPS + 1):
        for other in others:
            print(step, file=other, flush=True)
            total += int(other.readline())
        (SHARED / f"{JOB}.next").write_text(f"{step} {total}")
        (SHARED / f"{JOB}.next").replace(checkpoint)
        if not (SHARED / "hurry").exists():
            time.sleep(0.5)
    for other in others:
        print(0, file=other, flush=True)


def connect() -> socket.socket:
    for _ in range(600):
        try:
            return socket.create_connection(MASTER)
        except OSError:
            time.sleep(0.5)
    raise ConnectionError("rank 0 does not answer")


def follow() -> None:
    master = connect().makefile("rw")
    while step := int(master.readline()):
        print(step * RANK, file=master, flush=True)


signal.signal(signal.SIGTERM, lambda *_: end("stopped", 0))
say("start", JOB, RANK, ATTEMPT, MACHINE)
with open(SHARED / f"{JOB}.{RANK}.lock", "w") as lock:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        say("twice")
    if (SHARED / f"{MACHINE}.bad").exists():
        end("bad_machine", 7)
    try:
        (follow if RANK else lead)()
    except (OSError, ValueError):
        end("peer_gone", 1)
    end("done", 0)
