"""What works with the last release must work with this tree: its command lines, its scripts, its agent and its dashboards."""

import os
import re
import subprocess

import pytest
from harness import PATIENCE_SECONDS, PROGRAM, Sandbox

from .session import Session

# Members that differ from run to run. Only their types are compared.
VARYING = {
    *("allocation_id", "SLOTKEEPER_ALLOCATION_ID", "released", "cluster_id", "session_id", "epoch", "generation", "term", "hash"),
    *("revision", "changed_in_revision", "changed_in_revisions", "applied_index", "last_log_index", "lag"),
    *("created_at", "finished_at", "registered_at", "drain_deadline", "last_heartbeat_ago_ms"),
    *("at", "duration_ms", "resource_seconds", "bench"),
}
# Members that a later release may raise.
GROWING = {"feature_level", "feature_level_max"}


@pytest.fixture(scope="module", autouse=True)
def without_settings():
    """The caller's variables must not configure the programs under test."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("SLOTKEEPER_")]:
            patch.delenv(name)
        yield


# Verbs, flags, variables and configuration keys


def run(*command):
    variables = os.environ | {"COLUMNS": "1000"}
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS)


def help_text(program, *verb):
    done = run(program, *verb, "--help")
    assert done.returncode == 0, f"{program} has no verb {verb}"
    return done.stdout


def help_texts(program, *verb):
    """Yields the verb and each verb below it, with its help."""
    text = help_text(program, *verb)
    yield verb, text

    for section in re.findall(r"^(?:C|[A-Z].* c)ommands:\n((?:.+\n)*)", text, re.MULTILINE):
        for name in re.findall(r"^  ([a-z-]+)", section, re.MULTILINE):
            if name != "help":
                yield from help_texts(program, *verb, name)


def flags_in(text):
    return re.findall(r"^ {2,6}(?:-., )?(--[a-z0-9-]+)", text, re.MULTILINE)


def test_every_verb_flag_and_variable_of_the_release_exists(last_release):
    for verb, old_help in help_texts(last_release):
        new_help = help_text(PROGRAM, *verb)
        for variable in re.findall("env: [A-Z_]*=", old_help):
            assert variable in new_help, verb

        # A renamed flag may be a hidden alias, which the help lacks. The usage error keeps the verb from running.
        for flag in flags_in(old_help):
            assert f"unexpected argument '{flag}'" not in run(PROGRAM, *verb, f"{flag}=1", "--no-such-flag").stderr, verb


def test_every_configuration_key_of_the_release_exists(last_release, tmp_path):
    def knows(program, key):
        # The wrong type keeps the server from starting.
        (tmp_path / "key.toml").write_text(f"{key} = {{}}\n")
        return "unknown field" not in run(program, "server", "--config", tmp_path / "key.toml").stderr

    text = help_text(last_release, "server")
    own_options = text.partition("\nOptions of all verbs")[0]
    names = [flag.removeprefix("--").replace("-", "_") for flag in flags_in(text) if flag != "--config"]
    # Not every option of the release is a key of its file.
    keys = [name for name in names if f"env: SLOTKEEPER_{name.upper()}=" in own_options and knows(last_release, name)]

    assert keys
    assert [key for key in keys if not knows(PROGRAM, key)] == []


# Exit statuses, JSON members, the variables of hooks, and metrics


def leaves(value, path=()):
    """Yields the path and the value of everything that is neither an object nor a list."""
    if isinstance(value, dict | list):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(inner, (*path, key))
    else:
        yield path, value


def json_type(value):
    return float if type(value) is int else type(value)


def version(text):
    return [int(number) for number in re.findall("[0-9]+", text)]


def choices(text):
    return set(text.removeprefix("one of ").split(", "))


def is_kept(path, old, new):
    if json_type(old) is not json_type(new):
        return False
    if VARYING.intersection(path):
        return True
    if path[-1] in GROWING:
        return new >= old
    if path[-1] == "release":
        return version(new) >= version(old)
    # A range that lists its choices may gain some.
    if isinstance(old, str) and old.startswith("one of ") and new.startswith("one of "):
        return choices(old) <= choices(new)
    return new == old


@pytest.fixture(scope="module")
def transcript_of_release(last_release):
    with Sandbox() as sandbox:
        return Session(sandbox, client=last_release, server=last_release).run()


@pytest.mark.parametrize("clients", ["old", "new"])
def test_a_session_with_new_servers_has_all_that_the_release_answers(sandbox, last_release, transcript_of_release, clients):
    transcript = Session(sandbox, client=last_release if clients == "old" else PROGRAM, server=PROGRAM).run()

    old, new = dict(leaves(transcript_of_release)), dict(leaves(transcript))
    assert [path for path in old if path not in new] == []

    # The release counted the slots of a worker that takes no work as free. Its CLI drops the new member.
    for path in old:
        if path[-1] == "slots_free" and new.get((*path[:-1], "state")) in ("cordoned", "draining", "drained"):
            assert new[path] == 0 and new.get((*path[:-1], "slots_unavailable"), old[path]) == old[path]
            new[path] = old[path]
    assert {path: (old[path], new[path]) for path in old if not is_kept(path, old[path], new[path])} == {}
