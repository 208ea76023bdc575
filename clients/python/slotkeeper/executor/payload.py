"""A pickled call, in pieces that calls can share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Union

from .runner import Pieces


class Part:
    """A piece of a pickle. Equal pieces are one object while any call or task has them."""

    def __init__(self, number: int, data: bytes) -> None:
        self.number, self.data = number, data


Pickle = list[Union[bytes, Part]]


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
