import pytest
from harness import sandbox_of
from lab import Lab


@pytest.fixture
def lab(request):
    with sandbox_of(request) as sandbox:
        yield Lab(sandbox)
