import pytest
from counterparts import downloads
from harness import tools
from harness.suites import tool

from .lab import Lab, Slotkeeper, Slurm
from .needs import install_slurm


@tool
def slurm_packages():
    install_slurm()


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, slurm_packages, namespaces):
    pass


@tool
def slurm_clients():
    clients = ("submitit==1.5.4", "dask-jobqueue==0.9.0", "parsl==2026.11.30", "psij-python==0.9.11", "torchx==0.7.0")
    clients += ("jax==0.10.2", "snakemake==9.27.2", "snakemake-executor-plugin-slurm==2.8.0")
    tools.conda_folder("slurm-clients", "python=3.11", "pip", "openmpi=5", "mpi4py", pip=clients)


@tool
def lightning():
    downloads.install_training()


@tool
def slurm_workflows():
    clients = ("toil==9.6.0", "batchspawner==1.3.0", "jupyterhub==6.1.1", "jupyter-server==2.21.1")
    tools.conda_folder("slurm-workflows", "--no-pyc", "python=3.11", "pip", "r-base=4.4", "r-batchtools=0.9.18", pip=clients)


@tool
def nextflow():
    """Its own launcher would download these libraries at the first run."""
    tools.debian("java:default-jre-headless")
    return downloads.fetch("nextflow")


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
