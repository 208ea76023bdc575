"""Reads `.gitignore` and `.slotkeeperignore` files as the command line does."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import NamedTuple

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


class Rule(NamedTuple):
    """One line. Its pattern matches whole absolute paths."""

    pattern: re.Pattern[str]
    ignores: bool
    only_directories: bool


class Rules(NamedTuple):
    """The lines that apply in one directory, from the top down."""

    gits: tuple[Rule, ...] = ()
    ours: tuple[Rule, ...] = ()
    # The files that git tracks although a rule names them, and their directories.
    tracked: frozenset[Path] = frozenset()
    # Whether git ignores the directory, apart from `tracked`.
    is_ignored: bool = False

    def enter(self, directory: Path, is_in_repository: bool) -> Rules:
        rules = self._enter_repository(directory, is_in_repository) if (directory / ".git").exists() else self
        return rules._replace(gits=rules.gits + read(directory / ".gitignore"), ours=rules.ours + read(directory / IGNORE_FILE))

    def _enter_repository(self, root: Path, is_in_repository: bool) -> Rules:
        # The rules of one repository do not reach into another.
        inherited = () if is_in_repository else self.gits
        exclude = root / (git(root, "rev-parse", "--git-path", "info/exclude") or ".git/info/exclude")
        files = git(root, "ls-files", "-z", "--cached", "--ignored", "--exclude-standard").split("\0")
        tracked = frozenset(root / part for file in files for part in (Path(file), *Path(file).parents))
        return Rules(inherited + global_rules(root) + read(exclude, root), self.ours, tracked)

    def ignores(self, path: Path, is_directory: bool) -> bool:
        """Our files take precedence over git's."""
        own = last_match(self.ours, path, is_directory)
        if own is not None:
            return own
        return self._git_ignores(path, is_directory) and path not in self.tracked

    def for_child(self, directory: Path) -> Rules:
        return self._replace(is_ignored=last_match(self.ours, directory, True) is None and self._git_ignores(directory, True))

    def _git_ignores(self, path: Path, is_directory: bool) -> bool:
        return self.is_ignored or bool(last_match(self.gits, path, is_directory))


def last_match(rules: tuple[Rule, ...], path: Path, is_directory: bool) -> bool | None:
    text = path.as_posix()
    for rule in reversed(rules):
        if (is_directory or not rule.only_directories) and rule.pattern.fullmatch(text):
            return rule.ignores
    return None


def git(directory: Path, *words: str) -> str:
    """What git prints. That is nothing if it is missing or fails."""
    import subprocess

    try:
        done = subprocess.run(["git", "-c", "core.fsmonitor=false", *words], cwd=directory, capture_output=True, check=False)
    except OSError:
        return ""
    return os.fsdecode(done.stdout).rstrip("\n")


def global_rules(root: Path) -> tuple[Rule, ...]:
    default = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")) / "git/ignore"
    return read(root / (git(root, "config", "--path", "core.excludesFile") or default), root)


def read(file: Path, root: Path | None = None) -> tuple[Rule, ...]:
    """Refuses a line that it does not understand, because that may be the one that names a secret."""
    if not file.is_file():
        return ()
    rules = []
    for number, line in enumerate(re.split("\r?\n", file.read_bytes().decode("utf-8-sig", "surrogateescape")), 1):
        try:
            if line.strip() and not line.startswith("#"):
                rules.append(parse(line if line.endswith("\\ ") else line.rstrip(), root or file.parent))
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
