"""Installs what the lab needs, for the tests and the benchmark."""

import re
import subprocess

from harness import tools

PACKAGES = ["slurmctld", "slurmd", "slurmdbd", "slurm-client", "munge", "mariadb-server"]


def install_slurm():
    tools.debian("nsenter:util-linux", "strace")
    tools.install_once("slurm", unpack_slurm, PACKAGES)


def unpack_slurm(root):
    """An installed Slurm would start services and take the names of the commands."""
    tools.update_apt()
    plan = subprocess.check_output(["apt-get", "--simulate", "install", "--no-install-recommends", *PACKAGES], text=True)
    # The line of a package that is only upgraded has the old version in square brackets.
    missing = re.findall(r"(?m)^Inst (\S+) \(", plan)

    for name in ("bin", "sbin", "lib"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")

    tools.run_installer("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", *PACKAGES, *missing, cwd=root)
    for archive in sorted(root.glob("*.deb")):
        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", archive])
        tools.run_installer("tar", "--extract", "--keep-directory-symlink", "--directory", root, input=files)
        archive.unlink()

    for name in ("slurmctld", "slurmd", "slurmstepd"):
        (root / "usr/sbin" / name).unlink(missing_ok=True)
        (root / "usr/sbin" / name).symlink_to(f"{name}-wlm")
