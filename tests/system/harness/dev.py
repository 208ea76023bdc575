"""`slotkeeper dev` on free ports."""

import json
from typing import Any

from .clients import Slotkeeper
from .program import PROGRAM
from .sandbox import Sandbox


def start_dev(sandbox: Sandbox, *options: object, **process_options: Any) -> Slotkeeper:
    """Starts the process `dev`, and returns a caller once the cluster serves."""
    announcement = sandbox.folder / "dev.json"
    with announcement.open("w") as output:
        sandbox.start("dev", [PROGRAM, "--output", "json", "dev", "--port", 0, *options], stdout=output, **process_options)

    sandbox.wait_until_ready("dev", lambda: "\n}\n" in announcement.read_text(), interval=0.05)
    ready, _ = json.JSONDecoder().raw_decode(announcement.read_text())
    return Slotkeeper(ready["servers"])
