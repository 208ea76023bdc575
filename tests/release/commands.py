"""Commands as a user types them. `line` is split at blanks, unless it is a path. Each further argument stays one word.

A command that fails raises an OSError, which `eventually` counts as false.
"""

import json
import subprocess
from pathlib import Path

from harness import PROGRAM, wait_for

COMMAND_SECONDS = 900


class CommandError(OSError):
    def __init__(self, done):
        self.output = done.stdout + done.stderr
        super().__init__(f"{done.args} has ended with status {done.returncode}: {self.output[-4000:]}")


def run(line, *arguments, **options):
    words = [line] if isinstance(line, Path) else line.split()
    options = {"capture_output": True, "text": True, "timeout": COMMAND_SECONDS, "input": "", **options}
    return subprocess.run([str(word) for word in (*words, *arguments)], **options)


def output(line, *arguments, **options):
    """The standard output of a command that must succeed."""
    done = run(line, *arguments, **options)
    if done.returncode != 0:
        raise CommandError(done)
    return done.stdout


def slotkeeper(line, *arguments, **options):
    return output(Path(PROGRAM), *line.split(), *arguments, **options)


def answer(line, *arguments):
    """The JSON of a verb."""
    return json.loads(slotkeeper(f"--output json {line}", *arguments))


def refusal(command, *arguments, **options):
    """The output of `command`, such as `slotkeeper` or `output`, which must fail."""
    try:
        command(*arguments, **options)
    except CommandError as error:
        return error.output
    raise AssertionError(f"this has succeeded: {arguments}")


def eventually(what, condition):
    return wait_for(what, condition, 180, interval=0.3)
