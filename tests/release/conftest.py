import pytest
from harness import TOP


@pytest.fixture(autouse=True)
def in_checkout(monkeypatch):
    """The tests name the files of the checkout as the manual does."""
    monkeypatch.chdir(TOP)
