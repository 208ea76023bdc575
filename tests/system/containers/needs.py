"""Installs what the tests, scenarios and benchmarks with images need."""

from harness import tools


def install_runtimes():
    tools.debian("pgrep:procps", "crun", "runc", "docker-registry", "htpasswd:apache2-utils", "skopeo", "umoci", "pigz")
    tools.busybox()


def install_notebook():
    """It takes 2 GB. Python compiles the few modules that it loads."""
    tools.conda_folder("notebook", "--no-pyc", "pytorch-cpu=2.14", "jupyterlab", "websocket-client")
