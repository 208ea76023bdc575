import re
import shutil

import pytest
from commands import output
from harness import TARGET, tools
from harness.suites import tool


@tool
def installation_programs():
    tools.debian("curl", "readelf:binutils", "dpkg-checkbuilddeps:dpkg-dev", "systemd-sysusers:systemd-standalone-sysusers")


@pytest.fixture
def downloads(installation_programs, tmp_path):
    """The files as a user gets them: in one folder, under names that GitHub leaves as they are."""
    assert (TARGET / "dist/SHA256SUMS").exists(), "run deploy/release first"
    folder = shutil.copytree(TARGET / "dist", tmp_path / "downloads")

    output("sha256sum --check --strict --quiet SHA256SUMS", cwd=folder)
    assert len(re.findall(r"^\w+  slotkeeper[A-Za-z0-9._-]+$", (folder / "SHA256SUMS").read_text(), re.MULTILINE)) == 4
    return folder


@pytest.fixture
def extract(downloads, tmp_path):
    """Unpacks the archive `linux` or `source`, and returns its folder."""

    def extract(kind):
        (archive,) = downloads.glob(f"slotkeeper-*-{kind}.tar.gz")
        (tmp_path / kind).mkdir()
        output("tar --extract --touch --strip-components 1 --file", archive, "--directory", tmp_path / kind)
        return tmp_path / kind

    return extract
