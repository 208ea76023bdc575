"""Private namespaces. Their only network is loopback, and all their processes end with the command."""

import os
import resource
import subprocess
import sys
from collections.abc import Mapping, Sequence

from . import tools
from .program import ACCESS_VARIABLES

INSIDE = "SLOTKEEPER_TESTS_IN_NAMESPACES"
# Nothing of a real cluster or account may reach the command, and no proxy can be reached.
LEFT_OUT = (*ACCESS_VARIABLES, "AWS_", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")


def is_in_namespaces() -> bool:
    return INSIDE in os.environ


def in_namespaces(command: Sequence[str], variables: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """The command line and the variables that run `command` in new namespaces. Another user than root appears as root there."""
    tools.debian("ip:iproute2", "unshare:util-linux")
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    unshare = ["unshare", *as_root, "--net", "--uts", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"]
    # A machine that refuses must not look like a command that fails.
    subprocess.run([*unshare, "true"], check=True)

    # Bash stays as process 1 to reap orphans.
    script = f'ulimit -n {most_files} && ip link set lo up && "$@"; exit'
    kept = {name: value for name, value in variables.items() if not name.upper().startswith(LEFT_OUT)}
    return [*unshare, "bash", "-c", script, "bash", *command], kept | {INSIDE: "1", "PATH": kept["PATH"] + ":/usr/sbin"}


def enter_namespaces() -> None:
    """Starts this script again in new namespaces, and returns only there. Install the tools before."""
    if not is_in_namespaces():
        command, variables = in_namespaces([sys.executable, "-B", *sys.orig_argv[1:]], os.environ)
        sys.stdout.flush()
        os.execvpe(command[0], command, variables)
