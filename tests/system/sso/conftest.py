"""One Keycloak and one cluster for all tests. Each test begins with the manual's settings, and adds users of its own."""

import shutil

import pytest
from counterparts.keycloak import Keycloak, install_keycloak
from harness import PATIENCE_SECONDS, Fleet, Sandbox, tools
from harness.releases import released_program
from harness.suites import tool
from playwright.sync_api import expect, sync_playwright

from .id_tokens import openssl

pytest.register_assert_rewrite("sso.sso_site")
from .sso_site import QUEUES, Site, new_realm  # noqa: E402

expect.set_options(timeout=PATIENCE_SECONDS * 1000)


@tool
def sso_tools():
    tools.debian("chromium", "openssl", "nft:nftables", "script:bsdutils")
    install_keycloak()


@tool
def last_release():
    return released_program()


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, sso_tools, namespaces):
    pass


@pytest.fixture(scope="session")
def sandbox(request):
    with Sandbox() as sandbox:
        yield sandbox
        if request.session.testsfailed:
            sandbox.is_temporary = False
            print(f"logs and data are in {sandbox.folder}")


@pytest.fixture(scope="session")
def keycloak(sandbox):
    return Keycloak(sandbox)


@pytest.fixture(scope="session")
def realm(keycloak):
    return new_realm(keycloak)


@pytest.fixture(scope="session")
def fleet(sandbox):
    # Keycloak and Chromium compete with the servers for the processor.
    fleet = Fleet(sandbox, server_options=["--profile", "slow"])
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
    fleet.start_agent("worker")
    for queue in QUEUES:
        fleet.output("queues", "put", queue)
    return fleet


@pytest.fixture
def site(realm, fleet):
    site = Site(fleet, realm)
    site.configure()
    return site


@pytest.fixture
def own_site(keycloak, fleet):
    """For a test that changes its realm."""
    site = Site(fleet, new_realm(keycloak))
    site.configure()
    return site


@pytest.fixture
def rsa_key(tmp_path):
    openssl("genrsa", "-out", tmp_path / "key.pem", "2048")
    return tmp_path / "key.pem"


@pytest.fixture
def page():
    with sync_playwright() as playwright:
        # Chromium does not know Keycloak's CA.
        page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page(ignore_https_errors=True)
        page.set_default_timeout(PATIENCE_SECONDS * 1000)
        yield page
