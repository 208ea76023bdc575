"""Pickles each global and class attribute of the script on its own, so that a task replaces only those that have changed.

Two values can share an object, as a model and its optimizer do. The later pickle then has only the object's place in the
earlier one, so that they also share it in a task.
"""

from __future__ import annotations

import enum
import itertools
import sys
import threading
import types
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from .payload import Part, Parts, Payload, Pickle
from .pickling import CACHE, BodyPickler, Output, ValuePickler, leaves
from .script import Key

# An object's index in the memo of a version's pickle.
Place = tuple["Version", int]


class Version(NamedTuple):
    number: int
    pieces: Pickle
    needs: list[Key]
    # The versions whose objects it shares.
    sources: dict[int, Version]


class Value(NamedTuple):
    """`pieces` is the whole value, for comparisons. `places` is indexed as their memo is."""

    version: Version
    pieces: Pickle
    places: dict[int, Place]
    object_ids: set[int]
    own_id: int


class SharingPickler(ValuePickler):
    shared: dict[int, Place]

    def persistent_id(self, value: object) -> tuple[int, int] | None:
        place = self.shared.get(id(value))
        return place and (place[0].number, place[1])


def is_mutable(value: object) -> bool:
    """Whether it matters that two values share it. Classes, modules and their functions are shared by their names."""
    if isinstance(value, types.FunctionType):
        return value.__module__ == "__main__" or "<" in value.__qualname__
    if isinstance(value, (type, types.ModuleType, enum.Enum)):
        return False
    kind: Any = type(value)
    return kind.__hash__ in (None, object.__hash__) or kind.__dictoffset__ != 0 or kind.__module__ == "__main__"


def mutable_objects(pickler: ValuePickler) -> dict[int, int]:
    """The index in the memo for each `id`."""
    return {object_id: index for object_id, (index, value) in pickler.memo.copy().items() if is_mutable(value)}


class Packer:
    def __init__(self) -> None:
        self._parts = Parts()
        # An outcome can name any class that was sent, so those must stay.
        self._classes: dict[int, type] = {}
        self._values: dict[Key, Value] = {}
        self._numbers = itertools.count()
        self._previous_ids: set[int] = set()
        self._lock = threading.RLock()

    def pack(self, call: tuple[Callable[..., Any], Any, Any], definitions: dict[frozenset[Key], Pickle]) -> Payload:
        """`call` is the function with its arguments and keywords. The calls of one `map` share their `definitions`."""
        pickler = BodyPickler(Output(self._parts), self._classes)

        # An object that is pickled first gives the same bytes in each call. The pickler's memo keeps references to it whole.
        found = sorted(leaves(call), key=lambda leaf: id(leaf) not in self._previous_ids)
        self._previous_ids = set(map(id, found))
        for value in (*found, call):
            pickler.dump(value)

        needs = frozenset(pickler.needs)
        if needs not in definitions:
            with self._lock:
                definitions[needs] = self._define(pickler.needs) if needs else []
        return Payload(definitions[needs], pickler.output.pieces)

    def _define(self, needs: Iterable[Key]) -> Pickle:
        """A table of contents, and then the pickles of the versions."""
        seen: set[Key] = set()
        order: list[tuple[int, Key, int]] = []
        versions: dict[int, Version] = {}
        modules: list[types.ModuleType] = []

        def add_version(version: Version) -> None:
            if version.number not in versions:
                versions[version.number] = version
                for source in version.sources.values():
                    add_version(source)
                for key in version.needs:
                    add_key(key)

        def add_key(key: Key) -> None:
            if key in seen or (pickler := self._pickled(key)) is None:
                return
            seen.add(key)
            modules.extend(pickler.modules)
            add_version(version := self._version(key, pickler))
            # Classes and functions come first, because loading an object can call them.
            rank = 0 if key[1] is None else 1 if isinstance(pickler.value, (type, types.FunctionType, CACHE)) else 2
            order.append((rank, key, version.number))

        for key in needs:
            add_key(key)
        order.sort(key=lambda entry: entry[0])

        classes = [self._classes[owner] for _, (owner, name), _ in order if name is None]
        sizes = {number: sum(len(p.data if isinstance(p, Part) else p) for p in each.pieces) for number, each in versions.items()}
        contents = ValuePickler(Output(self._parts), self._classes)
        contents.dump((classes, modules, [entry[1:] for entry in order], sizes))
        return self._parts.merged(itertools.chain(contents.output.pieces, *(version.pieces for version in versions.values())))

    def _pickled(self, key: Key) -> ValuePickler | None:
        """The caller's present value, if it has one."""
        owner, name = key
        pickler = ValuePickler(Output(self._parts), self._classes)
        if name is None:
            pickler.value = pickler.code_of(self._classes[owner])
        elif name in (namespace := vars(self._classes[owner] if owner else sys.modules["__main__"])):
            pickler.value = namespace[name]
        else:
            return None

        pickler.dump(pickler.value)
        return pickler

    def _version(self, key: Key, whole: ValuePickler) -> Version:
        known, pieces = self._values.get(key), whole.output.pieces
        if known and known.pieces == pieces:
            # A name may now have an equal object in place of the one that was sent.
            if key[1] and known.own_id != id(whole.value):
                self._values[key] = known._replace(object_ids=set(mutable_objects(whole)), own_id=id(whole.value))
            return known.version

        objects = indexes = mutable_objects(whole)
        own = whole
        if shared := self._shared_places(key, objects):
            own = SharingPickler(Output(self._parts), self._classes)
            own.shared = shared
            own.dump(whole.value)
            indexes = mutable_objects(own)

        sources = {source.number: source for source, _ in shared.values()}
        version = Version(next(self._numbers), own.output.pieces, list(whole.needs), sources)
        found = {**{object_id: (version, index) for object_id, index in indexes.items()}, **shared}
        places = {index: found[object_id] for object_id, index in objects.items() if object_id in found}
        self._values[key] = Value(version, pieces, places, set(objects), id(whole.value))
        return version

    def _shared_places(self, key: Key, objects: dict[int, int]) -> dict[int, Place]:
        """The places of those `objects` that another value has, which is still as it was sent."""
        shared: dict[int, Place] = {}
        for other_key, other in self._values.items():
            if other_key == key or shared.keys() >= other.object_ids & objects.keys():
                continue

            # The other value may no longer be picklable, and this call need not use it.
            with suppress(Exception):
                if (present := self._pickled(other_key)) and present.output.pieces == other.pieces:
                    for object_id, index in mutable_objects(present).items():
                        if object_id in objects and index in other.places:
                            shared.setdefault(object_id, other.places[index])
        return shared
