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
from typing import Any, Optional
from weakref import WeakValueDictionary

# The name of this package in a task, where another version of the client may be installed.
TASK_PACKAGE = "_slotkeeper_runner"
CALLER_PACKAGE = "slotkeeper.executor"

# Each class that was sent by value, under its `id` in the caller.
sent_classes: WeakValueDictionary[int, type] = WeakValueDictionary()

# The `id` of a class or 0 for the globals, and a name there. A class without a name stands for its methods.
Key = tuple[int, Optional[str]]


class Loaded:
    """One version of a value. Later versions of other values can share its `objects`."""

    def __init__(self, data: memoryview, source_of: Callable[[int], Loaded]) -> None:
        unpickler = SharingUnpickler(io.BytesIO(data))
        unpickler.source_of, unpickler.sources = source_of, set()
        self.value, self.sources = unpickler.load(), unpickler.sources
        memo: dict[int, Any] = unpickler.memo.copy()
        self.objects = {index: each for index, each in memo.items() if type(each) not in (bytes, str, tuple)}


class Script:
    """A task's copy of the script. It keeps a value until the caller's has changed, and what the initializer uses for good."""

    def __init__(self) -> None:
        self.globals: dict[str, Any] = {}
        self.definitions = b""
        self.classes: dict[int, type] = {}
        self.class_ids: dict[type, int] = {}
        self._loaded: WeakValueDictionary[int, Loaded] = WeakValueDictionary()
        self._installed: dict[Key, Loaded] = {}
        self._kept: set[Key] = {(0, "__file__"), (0, "__spec__")}

    def define(self, definitions: bytes) -> None:
        """It makes all classes before it fills one, so that no `__init_subclass__` repeats its effects."""
        self.definitions, file = b"", io.BytesIO(definitions)
        _classes, _modules, versions, sizes = Unpickler(file).load()
        pickles, offset = {}, file.tell()
        for number, size in sizes.items():
            pickles[number], offset = memoryview(definitions)[offset : offset + size], offset + size

        for key, number in versions:
            if key not in self._kept or (not key[0] and key[1] not in self.globals):
                self._install(key, self._load(pickles, number))
        self.definitions = definitions

    def keep_values(self) -> None:
        """Keeps what the initializer has used or made, except for code."""
        values: dict[Key, object] = {(0, name): value for name, value in self.globals.items() if not name.startswith("__")}
        values.update({key: loaded.value for key, loaded in self._installed.items() if key[0] and key[1]})
        self._kept.update(key for key, value in values.items() if not isinstance(value, (FunctionType, type)))

    def _load(self, pickles: dict[int, memoryview], number: int) -> Loaded:
        if not (loaded := self._loaded.get(number)):
            loaded = self._loaded[number] = Loaded(pickles[number], lambda source: self._load(pickles, source))
        return loaded

    def _install(self, key: Key, loaded: Loaded) -> None:
        if self._installed.get(key) is loaded:
            return

        owner, name = key
        if name is None:
            fill, state = loaded.value
            fill(self.classes[owner], state)
        elif owner:
            setattr(self.classes[owner], name, loaded.value)
        else:
            self.globals[name] = loaded.value
        self._installed[key] = loaded


script = Script()


def make_function(make: Callable[..., Any], code: object, *others: object) -> Any:
    return make(code, script.globals, *others)


def make_class(class_id: int, make: Callable[..., type], *arguments: object) -> type:
    if class_id not in script.classes:
        made = script.classes[class_id] = make(*arguments)
        script.class_ids[made] = class_id
    return script.classes[class_id]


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


class SharingUnpickler(Unpickler):
    source_of: Callable[[int], Loaded]
    sources: set[Loaded]

    def persistent_load(self, place: tuple[int, int]) -> object:
        self.sources.add(source := self.source_of(place[0]))
        return source.objects[place[1]]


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
