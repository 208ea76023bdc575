"""Pickles a call when it is submitted, so that what many calls share is kept and sent only once.

A call has two pickles. Its body has the function and the arguments, and names the script's functions and classes as plain
`pickle` does. Its definitions have those by value, with the globals that they use. A task loads the body for each call,
and a definition only when it changes.
"""

from __future__ import annotations

import functools
import importlib
import operator
import pickle
import sys
import threading
import types
import typing
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

from . import script
from .payload import PART_BYTES_MIN, Parts, Pickle

# The search for shared objects enters only containers with so few items, and only so deeply.
ITEMS_MAX, DEPTH_MAX = 16, 4

LAZY_IMPORT = getattr(types, "LazyImportType", None)
TYPE_ALIAS = getattr(typing, "TypeAliasType", None)
CACHE, DISPATCHER = type(functools.lru_cache(abs)), functools.singledispatch(abs)
WRAPPERS = (CACHE, typing.NewType, TYPE_ALIAS, types.FunctionType)
LOCKS = {type(threading.Lock()): "Lock", type(threading.RLock()): "RLock"}


class Output:
    """`pickle` writes in frames of 64 KiB, and a larger string or buffer in one piece."""

    def __init__(self, parts: Parts) -> None:
        self.pieces: Pickle = []
        self._piece_of = parts.piece_of

    def write(self, data: Any) -> None:
        self.pieces.append(self._piece_of(bytes(data.raw() if isinstance(data, pickle.PickleBuffer) else data)))


class ScriptPickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    """Sends the script's code by value, for `script` to rebuild. It only notes the definitions that the code `needs`."""

    def __init__(self, output: Output, classes: dict[int, type]) -> None:
        super().__init__(output)
        self.output, self._classes = output, classes
        self.needs: dict[script.Key, None] = {}
        self._aliases: set[object] = set()

    def reducer_override(self, value: Any) -> Any:
        if type(value) is LAZY_IMPORT:
            return reduce_lazy_import(value)
        if type(value) is types.CodeType:
            # Cloudpickle hides the name of the file, which tracebacks need.
            make, arguments = self.dispatch_table[types.CodeType](value)
            return make, tuple(value.co_filename if type(a) is str and a == "<dynamic-code>" else a for a in arguments)
        if type(value) in WRAPPERS and value.__module__ == "__main__" and (reduced := self._reduce_wrapper(value)):
            return reduced

        value = with_readable_annotations(value)
        reduced = super().reducer_override(value)
        # Only what goes by value has a function that sets its state.
        if reduced is NotImplemented or len(reduced) < 6:
            return reduced
        return self._reduce_class(value, reduced) if isinstance(value, type) else self._reduce_function(value, reduced)

    def _reduce_wrapper(self, value: Any) -> Any:
        """Cloudpickle cannot send these, or sends only their names."""
        if type(value) is CACHE:
            return script.make_cache, (value.__wrapped__, value.cache_parameters())
        if type(value) is typing.NewType:
            return typing.NewType, (value.__name__, value.__supertype__)
        if type(value) is TYPE_ALIAS:
            # An alias that refers to itself cannot be built from its value.
            is_recursive = value in self._aliases
            self._aliases.add(value)
            return TYPE_ALIAS, (value.__name__, object if is_recursive else value.__value__)
        if value.__code__ is DISPATCHER.__code__:  # type: ignore[attr-defined]
            return functools.singledispatch, (value.__wrapped__,), dict(value.registry), None, None, script.fill_dispatcher
        return None

    def _reduce_class(self, value: type, reduced: Any) -> Any:
        make, arguments, *_ = reduced
        script.sent_classes[id(value)] = self._classes[id(value)] = value
        self.needs[id(value), None] = None
        if script.is_in_script(value):
            self.needs[0, value.__qualname__.partition(".")[0]] = None

        # Without its slots, the task's copy would return objects with a `__dict__`, which the caller's class cannot load.
        if "__slots__" in vars(value) and isinstance(arguments[3], dict) and not issubclass(value, tuple):
            arguments[3]["__slots__"] = value.__slots__  # type: ignore[attr-defined]
        return script.make_class, (id(value), make, *arguments)

    def _reduce_function(self, function: types.FunctionType, reduced: Any) -> Any:
        make, (code, _, *others), (attributes, slots), _, _, fill = reduced
        names = names_in(code)
        for value in slots["__globals__"].values():
            slots["_cloudpickle_submodules"] += submodules(resolved(value), names)
        if function.__globals__ is not vars(sys.modules["__main__"]):
            return reduced

        self.needs.update(dict.fromkeys((0, name) for name in sorted(slots["__globals__"])))
        return script.make_function, (make, code, *others), (attributes, {**slots, "__globals__": {}}), None, None, fill


class BodyPickler(ScriptPickler):
    """Leaves the script's own names to the definitions."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, (type, types.FunctionType, CACHE)) and script.is_in_script(value):
            self.needs[0, value.__qualname__.partition(".")[0]] = None
            return NotImplemented
        return super().reducer_override(value)


class ValuePickler(ScriptPickler):
    """Pickles one definition."""

    def __init__(self, output: Output, classes: dict[int, type]) -> None:
        super().__init__(output, classes)
        self.value: Any = None
        self.modules: list[types.ModuleType] = []

    def code_of(self, owner: type) -> Any:
        """What fills the class, but for its plain attributes. Each of those is a definition of its own."""
        _, _, (attributes, slots), _, _, fill = cloudpickle.Pickler.reducer_override(self, owner)
        # Python adds this one when it first pickles an instance.
        attributes.pop("__slotnames__", None)

        for name, value in list(attributes.items()):
            is_special = name == "_abc_impl" or name[:1] == name[-1:] == "_"
            if not (is_special or hasattr(type(value), "__get__")):
                self.needs[id(owner), name] = None
                del attributes[name]
        return fill, (attributes, slots)

    def _reduce_function(self, function: types.FunctionType, reduced: Any) -> Any:
        reduced = super()._reduce_function(function, reduced)
        # A later import must not make the function seem changed.
        _, slots = reduced[2]
        self.modules += slots["_cloudpickle_submodules"]
        slots["_cloudpickle_submodules"] = []
        return reduced

    def reducer_override(self, value: Any) -> Any:
        # Each process of a local pool has its own copy of a global lock.
        if type(value) in LOCKS:
            return script.make_lock, (LOCKS[type(value)],)
        return super().reducer_override(value)


def with_readable_annotations(value: Any) -> Any:
    """From Python 3.14 on, an annotation can name what does not exist, and cloudpickle evaluates them all."""
    if not isinstance(value, types.FunctionType) or (value.__module__ != "__main__" and "<locals>" not in value.__qualname__):
        return value
    with suppress(NameError, AttributeError, ImportError):
        value.__annotations__  # noqa: B018
        return value

    copy = types.FunctionType(value.__code__, value.__globals__, value.__name__, value.__defaults__, value.__closure__)
    for name in ("__kwdefaults__", "__qualname__", "__module__", "__doc__", "__dict__"):
        setattr(copy, name, getattr(value, name))
    return copy


def resolved(value: Any) -> Any:
    with suppress(ModuleNotFoundError):
        return value.resolve() if type(value) is LAZY_IMPORT else value
    return value


def names_in(code: types.CodeType) -> set[str]:
    inner = (names_in(constant) for constant in code.co_consts if isinstance(constant, types.CodeType))
    return set(code.co_names).union(*inner)


def submodules(package: object, names: set[str]) -> Iterator[types.ModuleType]:
    """Those that code with these names may reach. Cloudpickle misses the lazy ones, and those of inner functions."""
    if not (isinstance(package, types.ModuleType) and "__path__" in vars(package)):
        return
    prefix = f"{package.__name__}."
    lazy = {name[len(prefix) :].partition(".")[0] for name in list(getattr(sys, "lazy_modules", ())) if name.startswith(prefix)}

    for name in sorted(names):
        if name in lazy:
            with suppress(ImportError):
                importlib.import_module(prefix + name)
        if module := sys.modules.get(prefix + name):
            yield module
            yield from submodules(module, names - {name})


def reduce_lazy_import(placeholder: Any) -> Any:
    try:
        return operator.getitem, ([placeholder.resolve()], 0)
    except ModuleNotFoundError as error:
        # The call may not use the module, or only the workers may have it.
        return script.import_lazily, (error.name,)


def leaves(value: object, depth: int = DEPTH_MAX) -> Iterator[object]:
    """The objects of a call that may be large."""
    if isinstance(value, functools.partial):
        value = (value.func, value.args, value.keywords)

    if depth and isinstance(value, (tuple, list, dict)) and type(value) in (tuple, list, dict) and len(value) <= ITEMS_MAX:
        for item in value.values() if isinstance(value, dict) else value:
            yield from leaves(item, depth - 1)
    elif isinstance(value, (str, bytes)):
        yield from [value] if len(value) >= PART_BYTES_MIN else []
    elif not (value is None or isinstance(value, (int, float, types.FunctionType, types.BuiltinFunctionType))):
        yield value
