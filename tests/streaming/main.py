"""Runs the tests whose names contain one of the arguments. They share Kafka and the storage. `run` prepares the machine."""

import sys
import time
import traceback

import delivery
import exactly_once
import operation
from harness import Sandbox
from production import Systems

names = vars(exactly_once) | vars(delivery) | vars(operation)
tests = [test for part in sys.argv[1:] or [""] for name, test in names.items() if name.startswith("test_") and part in name]
failures = 0
with Sandbox() as shared:
    systems = Systems(shared)
    for test in tests:
        print(test.__name__, flush=True)
        start = time.monotonic()
        try:
            with Sandbox() as sandbox:
                test(sandbox, systems)
            print(f"  passed in {time.monotonic() - start:.0f} s", flush=True)
        except Exception:
            traceback.print_exc()
            failures += 1

    print(f"{len(tests) - failures} passed, {failures} failed")
    if failures or not tests:
        sys.exit(1)
