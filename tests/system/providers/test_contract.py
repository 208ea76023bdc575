"""Runs the Rust tests in real/, which hold each provider to the contract. `cargo test` does that for `process`."""

import re
import subprocess

from harness import tools
from harness.suites import tool

from .images import ON_KUBERNETES, image_in_docker


@tool
def real_providers():
    tools.debian("openssl")
    return tools.rust_tests("real-providers", "TEST_PROGRAM")


def check_contract(program, kind):
    done = subprocess.run([program, f"{kind}::"], stdout=subprocess.PIPE, text=True)
    print(done.stdout)
    assert done.returncode == 0 and re.search(r"test result: ok\. [1-9]", done.stdout)


def test_webhook(real_providers):
    check_contract(real_providers, "webhook")


def test_docker(real_providers):
    with image_in_docker():
        check_contract(real_providers, "docker")


@ON_KUBERNETES
def test_kubernetes(real_providers):
    check_contract(real_providers, "kubernetes")
