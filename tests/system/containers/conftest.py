import pytest
from harness import tools
from harness.suites import tool

from .lab import Lab
from .needs import install_notebook, install_runtimes


@tool
def container_tools():
    install_runtimes()
    tools.debian("podman", "make", "git", "cc:gcc", "javac:default-jdk-headless")


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, container_tools, namespaces):
    pass


@tool
def notebook():
    install_notebook()


@tool
def program_tests():
    return tools.rust_tests("program", "PROGRAM_TESTS")


@pytest.fixture
def lab(sandbox):
    return Lab(sandbox)
