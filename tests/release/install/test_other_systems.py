"""Installs the program in a root file system that exists only in memory, and runs it there as `nobody`."""

import os
import re
import shutil

import pytest
from commands import output, run
from harness import TARGET, tools
from harness.suites import tool

from .trial import try_batch

GLIBC = "2.28"
NOBODY = 65534


@tool
def old_libraries():
    return tools.conda_folder(f"glibc-{GLIBC}", "--override-channels", f"sysroot_linux-64={GLIBC}", "libgcc")


@tool
def shell():
    return tools.busybox() / "root/bin/busybox"


@tool
def package_dependencies():
    """Installs what the package depends on, and returns that field."""
    tools.debian("dpkg-checkbuilddeps:dpkg-dev")
    (package,) = TARGET.glob("dist/*.deb")
    depends = output("dpkg-deb --field", package, "Depends").strip()

    if run("dpkg-checkbuilddeps -d", depends, "/dev/null").returncode != 0:
        tools.update_apt()
        apt = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=600"]
        tools.run_installer(*apt, "satisfy", "-y", "-qq", "--no-install-recommends", depends)
    return depends


@pytest.fixture
def memory(root, namespaces, tmp_path):
    """A folder in memory, with the empty folder `root`. Its mounts exist only in the namespaces."""
    folder = tmp_path / "memory"
    output("mount --mkdir -t tmpfs tmpfs", folder)
    (folder / "root").mkdir()
    yield folder
    output("umount --recursive --lazy", folder)


@pytest.fixture(autouse=True)
def readable_files():
    umask = os.umask(0o022)
    yield
    os.umask(umask)


def mount_special_files(root):
    # The agent starts its supervisor as /proc/self/exe.
    output("mount --mkdir -t proc proc", root / "proc")
    # With an empty /run, the package's scripts cannot reach this machine's systemd.
    for name in ("dev", "run", "tmp"):
        output("mount --mkdir -t tmpfs tmpfs", root / name)
    output("cp -a /dev/null /dev/random /dev/urandom", root / "dev")


def try_batch_in(root):
    wrapper = root.with_name("slotkeeper")
    wrapper.write_text(
        f'#!/bin/sh\nHOME=/tmp TMPDIR=/tmp exec chroot --userspec {NOBODY}:{NOBODY} "{root}" /usr/bin/slotkeeper "$@"\n'
    )
    wrapper.chmod(0o755)
    try_batch(wrapper, user=NOBODY)


def test_the_binary_archive_runs_with_only_an_old_glibc(extract, old_libraries, shell, memory):
    root, sysroot = memory / "root", old_libraries / "x86_64-conda-linux-gnu/sysroot"
    output("cp -a", sysroot / "lib64", root)
    shutil.copy(old_libraries / "lib/libgcc_s.so.1", root / "lib64")
    output("install -D -t", root / "usr/bin", extract("linux") / "slotkeeper", sysroot / "usr/bin/getconf")
    output("install -D", shell, root / "bin/sh")
    mount_special_files(root)

    assert output("chroot", root, "getconf", "GNU_LIBC_VERSION") == f"glibc {GLIBC}\n"
    try_batch_in(root)


def test_the_debian_package_suits_debian_10(downloads, package_dependencies):
    (package,) = downloads.glob("*.deb")
    assert "data.tar.xz" in output("ar t", package).split()
    assert "libgcc1" in package_dependencies
    output("dpkg --compare-versions", re.search(r"libc6 \(>= ([^)]+)", package_dependencies)[1], "le-nl", GLIBC)


def test_the_debian_package_installs_runs_and_purges(downloads, package_dependencies, memory):
    # The root is an overlay of this machine's, which stays unchanged.
    root = memory / "root"
    (memory / "upper").mkdir()
    (memory / "work").mkdir()
    output("mount -t overlay overlay -o", f"lowerdir=/,upperdir={memory}/upper,workdir={memory}/work", root)
    mount_special_files(root)

    (package,) = downloads.glob("*.deb")
    shutil.copy(package, root / "tmp/slotkeeper.deb")
    # Or dpkg would spend most of the test on the index of manual pages.
    (root / "var/lib/man-db/auto-update").unlink(missing_ok=True)
    output("chroot", root, "dpkg", "--install", "/tmp/slotkeeper.deb")
    assert output("chroot", root, "stat", "-c", "%G", "/etc/slotkeeper/server/server.toml") == "slotkeeper\n"
    try_batch_in(root)

    output("chroot", root, "dpkg", "--purge", "slotkeeper")
    assert not (root / "usr/bin/slotkeeper").exists()
