"""The program of an executor's task. It travels with the job, so it imports nothing of the client.

It reads messages from its standard input: first its settings, and then chunks of calls. It appends records to the file
OUTCOMES, which the caller reads. Both are resumed by their offsets, so neither is lost with a server.

The runner has no thread, because a call may fork or hold the GIL. So nothing tells it to give up the calls that wait behind
a slow one. It always drops them, and the caller, who knows this rule, sends them to other tasks without waiting.
"""

from __future__ import annotations

import os
import pickle
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, BinaryIO, Union

from .effects import Tee, files_written
from .script import TASK_PACKAGE, dump_outcome, load, script

# The servers show a result with this prefix only to the job's owner and to operators.
OUTCOMES = ".slotkeeper-outcomes"
STORED_PARTS, DEFINITIONS = ".slotkeeper-parts", ".slotkeeper-definitions"
FOLDER = os.path.abspath(__file__).rsplit(os.sep, 3)[0]
HEADER_BYTES = 8
# Seconds after which a call is slow, and for which threads may run on after the last call.
SLOW_CALL, EXIT_GRACE = 0.25, 2.0

# The bytes of a pickle, with a number in place of each part that travels separately.
Pieces = Sequence[Union[bytes, int]]


def framed(*message: object) -> bytes:
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return len(data).to_bytes(HEADER_BYTES, "big") + data


class ScriptSpec(ModuleSpec):
    """`multiprocessing` asks for the name of the main module just before it starts an interpreter that imports it."""

    def __init__(self, package: str | None) -> None:
        self._package, self._saved = package or "", b""
        super().__init__("__main__", None)

    @property
    def parent(self) -> str:
        return self._package

    @property
    def name(self) -> str:
        if self._saved is not script.definitions:
            path = os.path.join(FOLDER, DEFINITIONS)
            with open(f"{path}.{os.getpid()}", "wb") as file:
                file.write(script.definitions)
            os.replace(file.name, path)
            self._saved = script.definitions
        return f"{TASK_PACKAGE}.spawned"

    @name.setter
    def name(self, _: str) -> None:
        pass


def define_in_child(namespace: dict[str, Any]) -> None:
    script.globals = namespace
    with suppress(FileNotFoundError), open(os.path.join(FOLDER, DEFINITIONS), "rb") as file:
        if definitions := file.read():
            script.define(definitions)


class Runner:
    def __init__(self, messages: BinaryIO, records: BinaryIO) -> None:
        self._messages, self._records = messages, records
        self._parts: dict[int, bytes] = {}
        self._stored: dict[int, tuple[int, int]] = {}
        self._defined: Pieces = ()
        self._pid = os.getpid()
        self._streams = Tee("stdout"), Tee("stderr")
        self._stop_signals = {signal.SIGTERM.value}
        self._signals, self._wakeup = os.pipe()
        os.set_blocking(self._signals, False)
        os.set_blocking(self._wakeup, False)

    def serve(self) -> None:
        if not (start := self._receive()):
            sys.exit("the task has got no input, so its agent is probably older than the servers")
        os.utime(self._records.name)
        started_ns = os.stat(self._records.name).st_ctime_ns
        self._start(*start)

        # An empty message follows the last chunk.
        while chunk := self._receive():
            self._run_chunk(*chunk)
        self._record("left", sorted(files_written(FOLDER, started_ns)), self._printed())
        self._receive()
        # The caller has all outcomes, so the store need not take them.
        self._records.truncate(0)

    def _receive(self) -> Any:
        size = int.from_bytes(self._messages.read(HEADER_BYTES), "big")
        return pickle.loads(self._messages.read(size)) if size else None

    def _record(self, *record: object) -> None:
        self._records.write(framed(*record))
        self._records.flush()

    def _printed(self) -> list[str]:
        return [stream.take() for stream in self._streams]

    def _start(self, settings: dict[str, Any], parts: dict[int, bytes], initializer: tuple[Pieces, Pieces] | None) -> None:
        self._parts, self._stored = parts, settings["stored"]
        if name := settings["signal"]:
            self._stop_signals.add(int(name) if name.isdecimal() else getattr(signal, f"SIG{name}", 0))
        sys.argv = settings["argv"]
        sys.path[1:1] = [os.path.normpath(os.path.join(FOLDER, entry)) for entry in settings["path"]]

        main = sys.modules["__main__"] = ModuleType("__main__")
        main.__package__, main.__spec__ = settings["package"], ScriptSpec(settings["package"])
        if settings["file"]:
            main.__file__ = os.path.join(FOLDER, settings["file"])
        script.globals = vars(main)

        if initializer:
            try:
                self._define(initializer[0])
                function, args, _ = load(self._join(initializer[1]))
                function(*args)
                script.keep_values()
            except BaseException as error:
                self._record("broken", traceback_text(error))
                exit_now(1)

        deadline = os.environ.get("SLOTKEEPER_DEADLINE")
        self._record("ready", int(os.environ["SLOTKEEPER_TASK_INDEX"]), deadline and float(deadline) - time.time())

    def _run_chunk(self, seconds: float, kept: list[int], parts: dict[int, bytes], calls: list[tuple[Pieces, Pieces]]) -> None:
        self._parts = {**{number: self._parts[number] for number in kept}, **parts}
        began = previous = time.monotonic()
        self._record("begun")

        for call in calls:
            # The time is read before and after the records, so that no call seems longer to the caller than it does here.
            outcome = self._run_call(*call)
            ended = time.monotonic()
            self._record("outcome", *outcome, self._printed())

            now = time.monotonic()
            if now - previous > SLOW_CALL or now - began > seconds:
                break
            previous = ended
        self._record("done")

    def _run_call(self, definitions: Pieces, body: Pieces) -> tuple[bytes | None, str | None, float]:
        """The result and None, or the exception and its traceback, and the seconds. An exception without a pickle is None."""
        signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)
        began, pickled, traceback = time.monotonic(), None, None
        try:
            self._define(definitions)
            began = time.monotonic()
            function, args, kwargs = load(self._join(body))
            pickled = dump_outcome(function(*args, **kwargs))
        except BaseException as error:
            traceback = traceback_text(error)
            with suppress(Exception):
                pickled = dump_outcome(error)

        flush_output()
        # The call has forked, and its child has returned too.
        if os.getpid() != self._pid:
            os._exit(0)
        # A call that has handled the order to stop may have returned only a part of its result.
        with suppress(BlockingIOError):
            if self._stop_signals.intersection(os.read(self._signals, 1 << 16)):
                os._exit(1)
        return pickled, traceback, time.monotonic() - began

    def _define(self, definitions: Pieces) -> None:
        if definitions and definitions != self._defined:
            self._defined = ()
            script.define(self._join(definitions))
            self._defined = definitions

    def _join(self, pieces: Pieces) -> bytes:
        return b"".join(piece if isinstance(piece, bytes) else self._part(piece) for piece in pieces)

    def _part(self, number: int) -> bytes:
        if number not in self._stored:
            return self._parts[number]
        offset, size = self._stored[number]
        with open(os.path.join(FOLDER, STORED_PARTS), "rb") as file:
            file.seek(offset)
            return file.read(size)


def traceback_text(error: BaseException) -> str:
    """Also adds the remedy for a missing module to the error."""
    import traceback

    if type(error) is ModuleNotFoundError and error.name and "`dir`" not in str(error):
        error.msg = f"{error} in the executor's task; its option `dir` sends your modules, and `setup` installs packages"
        error.args = (error.msg,)
    return traceback.format_exc()


def flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()


def exit_now(status: int) -> None:
    flush_output()
    os._exit(status)


def main() -> None:
    # A call that reads its standard input must not take the messages.
    with open(os.dup(0), "rb") as messages, open(os.path.join(FOLDER, OUTCOMES), "ab") as records:
        with open(os.devnull, "rb") as empty:
            os.dup2(empty.fileno(), 0)
        Runner(messages, records).serve()

    # A thread that a call has left behind must not keep the slot.
    import threading

    timer = threading.Timer(EXIT_GRACE, exit_now, [0])
    timer.daemon = True
    timer.start()
