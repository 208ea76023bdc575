"""One Chromium for all tests. Each test has its own cluster and page."""

import pytest
from harness import tools
from python.dev_cluster import dev_cluster

from .browser import checked_page, launched_browser


@pytest.fixture(scope="session", autouse=True)
def needs(program):
    pass


@pytest.fixture(scope="session")
def browser():
    tools.debian("chromium")
    with launched_browser() as launched:
        yield launched


@pytest.fixture
def cluster():
    with dev_cluster() as started:
        yield started


@pytest.fixture
def without_store(monkeypatch):
    """For the clusters that start later. Output is then gone with its agent's files."""
    monkeypatch.setenv("SLOTKEEPER_STORE", "off")


@pytest.fixture
def page(browser):
    with checked_page(browser) as opened:
        yield opened
