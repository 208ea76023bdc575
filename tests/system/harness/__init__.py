"""Starts real servers, agents and `dev` for all Python tests, scenarios and benchmarks. Put tests/system on Python's path.

A `Fleet` is set up as in docs/start/first-cluster.md, unless its caller asks for less:

    with Sandbox() as sandbox:
        fleet = Fleet(sandbox)
        fleet.start_agent("worker")
        alice = fleet.add_person("alice", "research")
        assert alice.output("run", "--", "echo", "hello") == "hello\n"

Every wait is bounded. Signals go only to processes that a sandbox has started, and to the work that they have launched.
"""

from .clients import Person, Slotkeeper
from .dev import start_dev
from .fleet import WORK_USER, Fleet, Security, own_user
from .machines import HUB, Machine, add_hub, add_machine, throttle
from .network import free_addresses, free_ports, http, make_opener
from .program import PROGRAM, TARGET, TOP, clean_environment, create_certificates, write_toml
from .sandbox import Sandbox, sandbox_of
from .waiting import PATIENCE_SECONDS, wait_for

__all__ = [
    "HUB",
    "PATIENCE_SECONDS",
    "PROGRAM",
    "TARGET",
    "TOP",
    "WORK_USER",
    "Fleet",
    "Machine",
    "Person",
    "Sandbox",
    "Security",
    "Slotkeeper",
    "add_hub",
    "add_machine",
    "clean_environment",
    "create_certificates",
    "free_addresses",
    "free_ports",
    "http",
    "make_opener",
    "own_user",
    "sandbox_of",
    "start_dev",
    "throttle",
    "wait_for",
    "write_toml",
]
