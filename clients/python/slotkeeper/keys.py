"""The idempotency keys that the client makes itself. The cluster keeps one answer per sequence, at any rate of writes."""

from __future__ import annotations

import os


def transfer_number() -> int:
    """A random number that JSON keeps exactly."""
    return int.from_bytes(os.urandom(7), "big") >> 3


class KeySequence:
    """Numbered keys for one write at a time."""

    def __init__(self) -> None:
        self._name, self._number = os.urandom(16).hex(), 0

    @staticmethod
    def take() -> KeySequence:
        try:
            return _idle.pop()
        except IndexError:
            return KeySequence()

    def next_key(self) -> str:
        self._number += 1
        return f"slotkeeper-seq:{self._name}:{self._number}"

    def give_back(self) -> None:
        """Lets the next write replace the last answer."""
        _idle.append(self)


# The list belongs to the process, so that a copied, pickled or forked client never repeats a key.
_idle: list[KeySequence] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)
