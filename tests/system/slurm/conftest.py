import pytest
from lab import Lab, Slotkeeper, Slurm


@pytest.fixture(scope="session")
def lab():
    with Lab() as lab:
        yield lab


@pytest.fixture(scope="session")
def cluster(lab):
    return Slotkeeper(lab)


@pytest.fixture(scope="session")
def slurm(lab):
    return Slurm(lab)
