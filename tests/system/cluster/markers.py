"""The texts that the privacy tests plant, who may see each, and the search for them."""

import base64
import contextlib
import enum
import gzip
import re
import zlib


class Circle(enum.IntEnum):
    """Each circle also sees what the wider ones see."""

    STRANGER = 0
    QUEUE = 1
    OWNER = 2
    # The worker that runs the work of all owners.
    WORKER = 3
    NOBODY = 4


NAMES = ["queue", "user", "job", "label", "schedule", "stage", "variable-name", "election", "application"]
CONTENTS = ["argument", "variable", "row", "log", "result", "record"]
UPLOADS = ["folder", "attachment", "table", "retry-folder", "upload-among-results", "executor-argument"]
WRITTEN = ["running-notes", "ended-notes", "deleted-notes", "executor-outcome", "temporary"]
OTHERS = ["private-variable", "password", "file-name", "stream"]

CIRCLES = dict.fromkeys(NAMES + CONTENTS, Circle.QUEUE) | dict.fromkeys(UPLOADS + WRITTEN + OTHERS, Circle.OWNER)
CIRCLES |= dict.fromkeys(["stage-password", "exec-command"], Circle.WORKER) | {"client-secret": Circle.NOBODY}

MARKER = re.compile(rb"planted[-_]([a-z_-]+?)[-_]x", re.IGNORECASE)
HEX, BASE64 = re.compile(rb"(?:[0-9a-f]{2}){12,}"), re.compile(rb"[A-Za-z0-9+/]{16,}")


def marker(kind: str) -> str:
    """Both ends are fixed, so that an id which extends a marker still has it."""
    assert kind in CIRCLES, kind
    return f"planted-{kind}-x"


def decoded(content: bytes) -> bytes:
    """The content and what it encodes. A tar stream needs no decoding, because it has its files unchanged."""
    forms = [content, *(bytes.fromhex(text.decode()) for text in HEX.findall(content))]
    forms += [base64.b64decode(text + b"A" * (-len(text) % 4)) for text in BASE64.findall(content)]
    for form in list(forms):
        if form.startswith(b"\x1f\x8b"):
            with contextlib.suppress(OSError, EOFError, zlib.error):
                forms.append(gzip.decompress(form))
    return b"\n".join(forms)


class Markers:
    """The fixed markers, and the credentials of one cluster."""

    def __init__(self) -> None:
        self.circles = dict(CIRCLES)
        self.credentials: dict[str, bytes] = {}

    def add_credential(self, kind: str, text: str, circle: Circle = Circle.NOBODY) -> None:
        assert len(text.strip()) >= 32, kind
        self.credentials[kind], self.circles[kind] = text.strip().encode(), circle

    def find(self, content: bytes) -> set[str]:
        content = decoded(content)
        found = {kind.decode().lower().replace("_", "-") for kind in MARKER.findall(content)}
        return (found & self.circles.keys()) | {kind for kind, text in self.credentials.items() if text in content}

    def hidden_from(self, circle: Circle) -> set[str]:
        return {kind for kind, needed in self.circles.items() if needed > circle}
