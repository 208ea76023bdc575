"""Runs the tests for tests/yarn/run. The tests of a module share one cluster, so the first failure ends the module."""

import argparse
import sys
import time
import traceback

import basics
import faults
import nodes
import services
import sizes
from harness import Sandbox


def select(module, parts: list[str]) -> list:
    tests = [test for name, test in vars(module).items() if name.startswith("test_")]
    return [test for test in tests if any(part in f"{module.__name__}.{test.__name__}" for part in parts)]


def run(module, tests: list) -> bool:
    try:
        with Sandbox() as sandbox:
            cluster = module.start_cluster(sandbox)
            for test in tests:
                print(f"{module.__name__}.{test.__name__}", flush=True)
                began = time.monotonic()
                test(cluster)
                print(f"  passed in {time.monotonic() - began:.0f} s", flush=True)
    except Exception:
        traceback.print_exc()
        return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/yarn/run")
    parser.add_argument("--list", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("parts", nargs="*", default=[""])
    arguments = parser.parse_args()

    modules = (basics, sizes, nodes, faults, services)
    selected = {module: tests for module in modules if (tests := select(module, arguments.parts))}
    if arguments.parts == ["shell"]:
        selected = {basics: [basics.open_shell]}
    if not selected:
        parser.error("no test has such a name")
    if arguments.list:
        print(*(test.__name__ for tests in selected.values() for test in tests))
        return 0

    failed = [module.__name__ for module, tests in selected.items() if not run(module, tests)]
    print(f"failed: {', '.join(failed)}" if failed else "all passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
