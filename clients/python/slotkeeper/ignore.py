"""Reads `.gitignore` and `.slotkeeperignore` files as the command line does."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

IGNORE_FILE = ".slotkeeperignore"
MEMBER = r"\[:\w+:\]|\\."
# An escaped character, a part that is `**`, other stars, a class such as `[!a-z]`, or one character.
TOKEN = re.compile(rf"\\.|(?<![^/])\*\*(?:/|$)|\*+|\[(?:[!^]|(?![!^]))(?:{MEMBER}|.)(?:{MEMBER}|[^\]\\])*\]|.")
NAMED_CLASSES = {
    "[:alnum:]": "0-9A-Za-z",
    "[:alpha:]": "A-Za-z",
    "[:blank:]": r" \t",
    "[:cntrl:]": r"\x00-\x1f\x7f",
    "[:digit:]": "0-9",
    "[:graph:]": "!-~",
    "[:lower:]": "a-z",
    "[:print:]": " -~",
    "[:punct:]": r"!-/:-@\[-`{-~",
    "[:space:]": r" \t-\r",
    "[:upper:]": "A-Z",
    "[:xdigit:]": "0-9A-Fa-f",
}
WILDCARDS = {"**/": "(?:.+/)?", "?": "[^/]"}


@dataclass(frozen=True)
class Rule:
    """One line. Its pattern matches whole absolute paths."""

    pattern: re.Pattern[str]
    ignores: bool
    only_directories: bool


@dataclass(frozen=True)
class Rules:
    """The lines that apply in one directory, from the top down."""

    gits: tuple[Rule, ...] = ()
    ours: tuple[Rule, ...] = ()

    def enter(self, directory: Path, is_in_repository: bool) -> Rules:
        # The `.gitignore` files of one repository do not reach into another.
        inherited = () if is_in_repository and (directory / ".git").exists() else self.gits
        return Rules(inherited + read(directory / ".gitignore"), self.ours + read(directory / IGNORE_FILE))

    def ignores(self, path: Path, is_directory: bool) -> bool:
        """The last line that matches decides, and ours come after git's."""
        text = path.as_posix()
        for rule in reversed(self.gits + self.ours):
            if (is_directory or not rule.only_directories) and rule.pattern.fullmatch(text):
                return rule.ignores
        return False


def read(file: Path) -> tuple[Rule, ...]:
    """Refuses a line that it does not understand, because that may be the one that names a secret."""
    if not file.is_file():
        return ()
    rules = []
    for number, line in enumerate(re.split("\r?\n", file.read_bytes().decode("utf-8-sig", "surrogateescape")), 1):
        try:
            if line.strip() and not line.startswith("#"):
                rules.append(parse(line if line.endswith("\\ ") else line.rstrip(), file.parent))
        except (ValueError, re.error) as error:
            raise ValueError(f"{file}, line {number}: {error}") from error
    return tuple(rules)


def parse(line: str, directory: Path) -> Rule:
    if "\0" in line:
        raise ValueError("it has a NUL byte; save the file as UTF-8")
    glob = line.removeprefix("!").removesuffix("/")
    glob = glob.removeprefix("/") if "/" in glob else f"**/{glob}"
    pattern = re.escape(directory.as_posix().removesuffix("/") + "/") + translate(glob)
    return Rule(re.compile(pattern, re.DOTALL), not line.startswith("!"), line.endswith("/"))


def translate(glob: str) -> str:
    parts = []
    open_braces = 0
    for token in TOKEN.findall(glob):
        open_braces += (token == "{") - (token == "}")
        if token == "\\" or open_braces < 0:
            raise ValueError(f"it has a stray `{token}`")
        if token in "{}":
            parts.append("(?:" if token == "{" else ")")
        elif token == "," and open_braces:
            parts.append("|")
        elif token in WILDCARDS:
            parts.append(WILDCARDS[token])
        elif token.startswith("*"):
            parts.append("[^/]*")
        elif token.startswith("[") and token != "[":
            parts.append(translate_class(token[1:-1]))
        else:
            parts.append(re.escape(token[-1]))
    if open_braces:
        raise ValueError("it has a stray `{`")
    # A last part that is `**` also matches everything below it.
    return "".join(parts) + ("(?:/.+)?" if glob.rpartition("/")[2] == "**" else "")


def translate_class(members: str) -> str:
    is_negated = members[0] in "!^"
    parts = []
    for member in re.findall(f"{MEMBER}|.", members[is_negated:]):
        if member.startswith("[:") and member not in NAMED_CLASSES:
            raise ValueError(f"there is no class `{member}`")
        parts.append(member if member == "-" else NAMED_CLASSES.get(member, re.escape(member[-1])))
    return f"(?!/)[{'^' if is_negated else ''}{''.join(parts)}]"
