import pytest


@pytest.fixture(scope="session", autouse=True)
def needs(program):
    pass
