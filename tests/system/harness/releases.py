"""The programs of earlier releases, which are built from the git history and kept in Cargo's target folder."""

import fcntl
import os
import re
import shutil
import subprocess
from pathlib import Path

from .program import TARGET, TOP

# The commit of each release that a test runs, by its feature level.
RELEASES = {4: "918caba", 5: "78b8628", 6: "e9583a74", 7: "cb92453d"}
LAST_LEVEL = max(RELEASES)
LAST_RELEASE = RELEASES[LAST_LEVEL]

FOLDER = TARGET.resolve() / "upgrade"
BUILD_SECONDS = 1800
# A table of profiles in a manifest, up to the next blank line.
PROFILE = re.compile(r"^\[profile.*\n(?:.+\n)*\n?", re.MULTILINE)


def released_commit(level: int = LAST_LEVEL) -> str:
    lookup = ["git", "-C", str(TOP), "rev-parse", "--verify", "--quiet", f"{RELEASES[level]}^{{commit}}"]
    commit = subprocess.run(lookup, stdout=subprocess.PIPE, text=True).stdout.strip()
    if not commit:
        raise LookupError(f"the history lacks the commit {RELEASES[level]}; run `git fetch --unshallow`")
    return commit


def released_program(level: int = LAST_LEVEL) -> str:
    """Builds the release once. UPGRADE_FROM_BIN names another program for the last release, and LEVEL_N_BIN for level N."""
    if given := os.environ.get("UPGRADE_FROM_BIN" if level == LAST_LEVEL else f"LEVEL_{level}_BIN"):
        return os.path.abspath(given)

    commit = released_commit(level)
    program = FOLDER / f"slotkeeper-{commit}"
    FOLDER.mkdir(parents=True, exist_ok=True)
    # Runs side by side share the folder, and one would build what the other has unpacked.
    with open(FOLDER / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            tree = unpack_source(commit)
            build(tree).rename(program)
            shutil.rmtree(tree)
    return str(program)


def released_client(folder: Path) -> Path:
    """Unpacks the last release's Python client below `folder`, and returns the entry for PYTHONPATH."""
    archive = subprocess.check_output(["git", "-C", TOP, "archive", released_commit(), "clients/python"])
    subprocess.run(["tar", "--extract", "--directory", folder], input=archive, check=True)
    return folder / "clients/python"


def unpack_source(commit: str) -> Path:
    tree = FOLDER / "tree"
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir()
    # The files get new times, or Cargo would reuse what it has built of another commit.
    archive = subprocess.check_output(["git", "-C", TOP, "archive", commit])
    subprocess.run(["tar", "--extract", "--touch", "--directory", tree], input=archive, check=True)

    # With this tree's profiles, the dependencies of the test build serve both trees.
    manifest = PROFILE.sub("", (tree / "Cargo.toml").read_text())
    manifest += "".join(PROFILE.findall((TOP / "Cargo.toml").read_text()))
    # Cargo would take a single package for a member of the workspace around it.
    if "[workspace]" not in manifest.splitlines():
        manifest += "\n[workspace]\n"
    (tree / "Cargo.toml").write_text(manifest)
    return tree


def build(tree: Path) -> Path:
    """Returns the unoptimised program."""
    target = FOLDER / "build"
    if (TARGET / "debug/build").is_dir() and not target.exists():
        copy_dependencies(target)

    command = [os.environ.get("CARGO", "cargo"), "build", "--quiet", "--locked", "--bin", "slotkeeper"]
    command += ["--manifest-path", str(tree / "Cargo.toml"), "--config", str(TOP / ".cargo/checked.toml")]
    command += [
        "--config",
        "profile.dev.package.slotkeeper.opt-level=0",
        "--config",
        "profile.dev.package.slotkeeper.debug=false",
    ]
    if target.exists():
        # A test selects the features that the dependencies have in the test build.
        command += ["--test", "architecture"]

    variables = os.environ | {"CARGO_TARGET_DIR": str(target), "CARGO_INCREMENTAL": "0"}
    subprocess.run(command, cwd=TOP, env=variables, check=True, timeout=BUILD_SECONDS)
    return target / "debug/slotkeeper"


def copy_dependencies(target: Path) -> None:
    """Starts a target folder with the test build, without the files of Slotkeeper's own packages."""
    draft = FOLDER / "draft"
    shutil.rmtree(draft, ignore_errors=True)
    (draft / "debug/build").mkdir(parents=True)

    dependencies = [path for path in (TARGET / "debug/build").iterdir() if not path.name.startswith("slotkeeper")]
    subprocess.run(["cp", "--archive", *dependencies, draft / "debug/build"], check=True)
    draft.rename(target)
