import filecmp

import pytest
from harness.releases import released_program


@pytest.fixture(scope="session")
def last_release(program):
    earlier = released_program()
    assert not filecmp.cmp(earlier, program, shallow=False), f"{earlier} and {program} are the same program"
    return earlier
