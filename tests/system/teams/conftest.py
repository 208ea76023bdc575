import pytest
from harness import sandbox_of


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox


@pytest.fixture(scope="module")
def module_sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox
