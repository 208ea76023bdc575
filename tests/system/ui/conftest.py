"""One Chromium for all tests. Each test has its own cluster and page, and fails on a script error or a breach of the policy."""

import shutil

import pytest
from harness import tools
from playwright.sync_api import expect, sync_playwright
from python.dev_cluster import PATIENCE_SECONDS, dev_cluster

expect.set_options(timeout=PATIENCE_SECONDS * 1000)


@pytest.fixture(scope="session", autouse=True)
def needs(program):
    pass


@pytest.fixture(scope="session")
def browser():
    tools.debian("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"))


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
    faults = []
    # Chromium does not know the CA of a test.
    with browser.new_context(color_scheme="light", ignore_https_errors=True) as context:
        context.set_default_timeout(PATIENCE_SECONDS * 1000)
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("console", lambda message: "Content Security Policy" in message.text and faults.append(message.text))
        yield page
    assert faults == []
