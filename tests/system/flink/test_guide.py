"""Runs the `console` blocks of docs/start/first-flink-application.md against `slotkeeper dev`, and checks their output."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from harness import PATIENCE_SECONDS, PROGRAM, TOP

from .clusters import start_flink_dev, step


def steps_of(page):
    """Each command, with the lines of output that the page shows below it."""
    for block in re.findall(r"(?s)```console(\n.*?)\n```", page):
        for text in block.split("\n$ ")[1:]:
            command, *shown = text.split("\n")
            yield command, shown


def is_printed(line, output):
    """`...` stands for any text, and the widths of columns do not count."""
    pattern = ".*".join(re.escape(part) for part in " ".join(line.split()).split("..."))
    return any(re.fullmatch(pattern, " ".join(printed.split())) for printed in output.split("\n"))


def test_the_guide_prints_what_it_shows(sandbox, flink):
    dev = start_flink_dev(sandbox, flink)
    # The guide edits its example, so it gets a copy of those parts of the repository.
    top = sandbox.folder / "repository"
    shutil.copytree(TOP / "examples/flink", top / "examples/flink")
    (top / "flink").symlink_to(TOP / "flink")
    (top / "target").mkdir()
    (top / "target/slotkeeper").symlink_to(Path(PROGRAM).resolve())
    variables = {
        **os.environ,
        "PATH": f"{top}/target:{os.environ['PATH']}",
        "FLINK_HOME": flink.download,
        "SLOTKEEPER_SERVERS": ",".join(dev.servers),
    }
    follow("start/first-flink-application.md", top, variables)


def follow(page, top, variables):
    steps = list(steps_of((TOP / "docs" / page).read_text()))
    assert any("flink apply" in command for command, _ in steps)
    for command, shown in steps:
        step(command)
        shell = ["sh", "-c", f"exec 2>&1; {command}"]
        done = subprocess.run(
            shell, cwd=top, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
        )
        assert done.returncode == int(any(line.startswith("error:") for line in shown)), done.stdout
        assert all(is_printed(line, done.stdout) for line in shown), done.stdout
