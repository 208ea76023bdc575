"""An image with BusyBox, in the local Docker engine or on a Kubernetes node. TEST_IMAGE has its name."""

import contextlib
import os
import subprocess
from pathlib import Path
from unittest import mock

import pytest
from counterparts import downloads
from harness import tools

NAME = "localhost/slotkeeper-provider-test"


@contextlib.contextmanager
def image_in_docker():
    name = f"{NAME}:{os.getpid()}"
    subprocess.run(["docker", "import", tools.busybox() / "root.tar", name], check=True)
    try:
        with mock.patch.dict(os.environ, TEST_IMAGE=name):
            yield
    finally:
        if containers := subprocess.check_output(["docker", "ps", "--all", "--quiet", "--filter", f"ancestor={name}"]).split():
            subprocess.run(["docker", "rm", "--force", *containers], check=True)
        subprocess.run(["docker", "rmi", name], check=True)


def on_kubernetes_node(command, variables):
    downloads.install_kubernetes()
    own = {name: os.environ[name] for name in ("PATH", "CNI_PLUGINS")}
    own |= {"IMAGE_ROOT": str(tools.busybox() / "root.tar"), "TEST_IMAGE": f"{NAME}:1"}
    return [str(Path(__file__).with_name("kubernetes-node")), *command], {**variables, **own}


ON_KUBERNETES = pytest.mark.started_by(wrapper=on_kubernetes_node)
