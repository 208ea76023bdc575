"""A pickled call, in pieces that calls can share."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any, NamedTuple, Union
from weakref import WeakValueDictionary

from .runner import Pieces

PART_BYTES_MIN = 1 << 10


class Part:
    """A piece of a pickle. Equal pieces are one object while any call or task has them."""

    def __init__(self, number: int, data: bytes) -> None:
        self.number, self.data = number, data


Pickle = list[Union[bytes, Part]]


class Parts:
    def __init__(self) -> None:
        self._parts: WeakValueDictionary[bytes, Part] = WeakValueDictionary()
        self._numbers = itertools.count()

    def piece_of(self, data: bytes) -> bytes | Part:
        return data if len(data) < PART_BYTES_MIN else self._parts.setdefault(data, Part(next(self._numbers), data))

    def merged(self, pieces: Iterable[bytes | Part]) -> Pickle:
        """Joins small neighbours, so that calls can share them too."""
        merged: Pickle = []
        for kind, run in itertools.groupby(pieces, type):
            neighbours: list[Any] = list(run)
            merged += neighbours if kind is Part else [self.piece_of(b"".join(neighbours))]
        return merged


class Payload(NamedTuple):
    definitions: Pickle
    body: Pickle

    def parts(self) -> set[Part]:
        return {piece for pieces in self for piece in pieces if isinstance(piece, Part)}

    def inline_bytes(self) -> int:
        return sum(len(piece) for pieces in self for piece in pieces if isinstance(piece, bytes))

    def numbered(self) -> tuple[Pieces, ...]:
        return tuple([piece.number if isinstance(piece, Part) else piece for piece in pieces] for pieces in self)


def size_of(parts: Iterable[Part]) -> int:
    return sum(len(part.data) for part in parts)
