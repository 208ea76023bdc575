"""Rebuilds the functions, classes and globals of the caller's script in a task, and sends outcomes back.

This module travels to the tasks, so it imports nothing of the client. The script itself never runs there.
"""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType
from typing import Any
from weakref import WeakValueDictionary

# The name of this package in a task, where another version of the client may be installed.
TASK_PACKAGE = "_slotkeeper_runner"
CALLER_PACKAGE = "slotkeeper.executor"

# Each class that was sent by value, under its `id` in the caller.
sent_classes: WeakValueDictionary[int, type] = WeakValueDictionary()


class Script:
    """A task's copy of the script. As in a local pool, it keeps what the initializer uses and what a call has assigned."""

    def __init__(self) -> None:
        self.globals: dict[str, Any] = {}
        self.definitions = b""
        self.classes: dict[int, type] = {}
        self.class_ids: dict[type, int] = {}
        self._installed: dict[tuple[object, str], object] = {}
        self._kept: set[tuple[object, str]] = {(None, "__file__"), (None, "__spec__")}

    def define(self, definitions: bytes) -> None:
        self.definitions = b""
        self.globals.update(self.changes(None, load(definitions)))
        self.definitions = definitions

    def keep_values(self) -> None:
        self._kept.update(key for key, value in self._installed.items() if not isinstance(value, (FunctionType, type)))

    def changes(self, owner: type | None, values: dict[str, Any]) -> dict[str, Any]:
        """Those of the caller's `values` that may replace the attributes of a class, or else the globals."""
        present = self.globals if owner is None else vars(owner)
        changes = {}
        for name, value in values.items():
            key = (owner, name)
            is_assigned = key in self._installed and present.get(name) is not self._installed[key]
            if not (name in present and (is_assigned or key in self._kept)):
                changes[name] = self._installed[key] = value
        return changes


script = Script()


def make_function(make: Callable[..., Any], code: object, *others: object) -> Any:
    return make(code, script.globals, *others)


def fill_function(function: FunctionType, filling: tuple[Callable[..., object], Any, dict[str, Any]]) -> None:
    fill, state, used_globals = filling
    script.globals.update(script.changes(None, used_globals))
    fill(function, state)


def make_class(class_id: int, name: str | None, make: Callable[..., type], *arguments: object) -> type:
    # Making it again would repeat the effects of `__init_subclass__`.
    if class_id not in script.classes:
        script.classes[class_id] = make(*arguments)
    made = script.classes[class_id]
    script.class_ids[made] = class_id
    if name:
        script.globals.update(script.changes(None, {name: made}))
    return made


def fill_class(made: type, filling: tuple[Callable[..., object], Any]) -> None:
    fill, (attributes, slots) = filling
    fill(made, (script.changes(made, attributes), slots))


def callers_class(class_id: int) -> type:
    return sent_classes[class_id]


def make_cache(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    import functools

    return functools.lru_cache(**parameters)(function)


def fill_dispatcher(function: Any, registry: dict[type, object]) -> None:
    for kind, implementation in registry.items():
        function.register(kind, implementation)


def make_lock(name: str) -> Any:
    import threading

    return getattr(threading, name)()


def import_lazily(module: str) -> Any:
    namespace: dict[str, Any] = {}
    exec(f"lazy import {module} as placeholder", namespace)
    return namespace["placeholder"]


def is_in_script(value: object) -> bool:
    """Whether plain `pickle` finds the value by its name in `__main__`."""
    if getattr(value, "__module__", None) != "__main__":
        return False
    found: object = sys.modules["__main__"]
    for name in getattr(value, "__qualname__", "").split("."):
        found = getattr(found, name, None)
    return found is value


class Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module in (f"{CALLER_PACKAGE}.script", f"{TASK_PACKAGE}.script"):
            return globals()[name]
        return super().find_class(module, name)


def load(data: bytes) -> Any:
    """The last of the pickles in `data`. It can refer to the objects of the earlier ones."""
    file = io.BytesIO(data)
    unpickler = Unpickler(file)
    value = unpickler.load()
    while file.tell() < len(data):
        value = unpickler.load()
    return value


class ByReference:
    """Cloudpickle would overwrite the caller's classes with the task's copies."""

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type) and value in script.class_ids:
            return callers_class, (script.class_ids[value],)
        if isinstance(value, FunctionType) and is_in_script(value):
            return NotImplemented
        return getattr(super(), "reducer_override", lambda _: NotImplemented)(value)


class PlainPickler(ByReference, pickle.Pickler):
    pass


def dump_with(pickler: Callable[..., pickle.Pickler], value: object) -> bytes:
    file = io.BytesIO()
    pickler(file, pickle.HIGHEST_PROTOCOL).dump(value)
    return file.getvalue()


def dump_outcome(value: object) -> bytes:
    with suppress(Exception):
        return dump_with(PlainPickler, value)

    # This import takes longer than the start of Python.
    import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

    return dump_with(type("Pickler", (ByReference, cloudpickle.Pickler), {}), value)
