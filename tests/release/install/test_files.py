"""The files of the release, and the installation from a git URL, on this machine."""

import os
import re
import shutil
import sys
from pathlib import Path

from commands import output
from harness import TARGET, TOP

from .trial import try_batch_and_flink, try_batch_and_python

BUILD_SECONDS = 7200


def sections(program):
    return output("readelf --sections --wide", program)


def cargo_install(folder, *source):
    """Returns the program of a debug build, which shares the compiled dependencies with the checkout."""
    # Cargo would take any copy of this package for the checkout, and reuse or overwrite its files. It keeps them apart by the
    # path of a wrapper, so each installation gets a new wrapper that changes nothing.
    (folder / "env").symlink_to(shutil.which("env"))
    variables = {"CARGO_BUILD_BUILD_DIR": str(TARGET), "RUSTC_WORKSPACE_WRAPPER": str(folder / "env"), "CARGO_INCREMENTAL": "0"}
    places = ["--root", folder / "root", "--target-dir", folder / "target"]
    output("cargo install --locked --debug", *places, *source, cwd=folder, env=os.environ | variables, timeout=BUILD_SECONDS)

    assert os.listdir(folder / "root/bin") == ["slotkeeper"]
    return folder / "root/bin/slotkeeper"


def test_the_binary_archive_runs_a_batch_and_flink(extract):
    folder = extract("linux")
    assert not re.findall(r"\.symtab|\.debug_info|\.debug_line", sections(folder / "slotkeeper"))
    output("cmp deploy/apparmor/slotkeeper", folder / "apparmor/slotkeeper")

    try_batch_and_flink(folder / "slotkeeper")


def test_the_wheel_runs_a_batch(downloads, extract, tmp_path):
    source, packages = extract("source"), tmp_path / "packages"
    options = ["--quiet", "--disable-pip-version-check", "--no-index", "--no-compile", "--target", packages]
    output(Path(sys.executable), "-m", "pip", "install", *options, *downloads.glob("*.whl"))

    output("diff --recursive", source / "clients/python/slotkeeper", packages / "slotkeeper")
    (license_file,) = packages.glob("*.dist-info/licenses/LICENSE")
    assert license_file.read_bytes() == (source / "LICENSE").read_bytes()

    try_batch_and_python(extract("linux") / "slotkeeper", packages)


def test_the_source_archive_compiles_and_runs_flink(extract, tmp_path):
    source = extract("source")
    program = cargo_install(tmp_path, "--path", source)
    # The program must not need its source.
    shutil.rmtree(source)
    assert not re.findall(r"\.debug_info|\.debug_line", sections(program))

    try_batch_and_flink(program)


def test_the_last_commit_compiles_from_a_git_url_and_runs_flink(installation_programs, tmp_path):
    try_batch_and_flink(cargo_install(tmp_path, "--git", f"file://{TOP}"))
