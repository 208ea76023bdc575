"""Turns the options of `submit` into a request, and reads the local files that it names."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, NamedTuple

from .batches import INPUT_FILES_MAX, Setup, add_inputs, named_inputs
from .credentials import Credentials
from .env_files import EnvFiles, Secret, read_secrets
from .scripts import excerpts
from .tables import Lines, Rows, Table, read_table
from .values import JobRef, Paths, Word, date_text, event_names, given, id_of, ids_of, indexes_text, path_texts, warn, word

if TYPE_CHECKING:
    from .folder import Folder

# The options of a batch that the API takes in another form. A conversion gives None for an option to leave out.
CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "array": lambda indexes: indexes_text(indexes, "array"),
    "begin": date_text,
    **dict.fromkeys(["notify", "visible_to"], event_names),
    **dict.fromkeys(["input_from", "after", "after_any", "after_failure", "after_any_failure"], ids_of),
    **dict.fromkeys(["results", "required_results"], path_texts),
}


class Draft(NamedTuple):
    """A submission on its way. `options` are those of the job, and `body` is the batch."""

    job_id: str | None
    options: dict[str, Any]
    private_env: bool | None
    body: dict[str, Any]
    inputs: list[dict[str, object]]
    chooses_launcher: bool
    launch: dict[str, Any]
    input_sources: list[Path]
    folder: Folder | None
    table: Table | None
    secrets: dict[str, Secret]

    def new_job(self) -> dict[str, Any]:
        return given(**self.options, private_env=self.private_env or None)

    def submission(self) -> dict[str, Any]:
        return {**self.new_job(), "files": self.inputs, "batch": self.body, "choose_launcher": self.chooses_launcher}

    def has_uploads(self) -> bool:
        return bool(self.folder or self.table or self.secrets)


def draft_of(
    credentials: Credentials,
    job: JobRef | None,
    launcher: str | None = None,
    args: Sequence[Word] = (),
    *,
    command: Sequence[Word] = (),
    env: Mapping[str, Word] | None = None,
    env_files: EnvFiles | None = None,
    private_env: bool | None = None,
    files: Iterable[str | Path] = (),
    dir: str | Path | Folder | None = None,
    each_line: Lines | None = None,
    each_row: Rows | None = None,
    setup: str | Setup | None = None,
    setup_key: Paths | None = None,
    setup_fresh: bool = False,
    confirmed: bool = False,
    **members: Any,
) -> Draft:
    """Takes the options of `submit`, and sends nothing."""
    launch = launch_of(launcher, args, command, env, members.get("image"))
    if isinstance(files, (str, PurePath)):
        raise TypeError("`command`, `args` and `files` are lists")
    if members.get("array") is None and isinstance(members.get("tasks"), range):
        members["array"] = members.pop("tasks")

    options = given(**{name: members.pop(name, None) for name in ("queue", "priority", "name")})
    converted = given(**{name: convert(members.pop(name, None)) for name, convert in CONVERSIONS.items()})
    body = {**converted, **given(setup=setup_member(setup, setup_key, setup_fresh)), **members}
    # The server gives a service a longer default.
    if body.get("replicas") is None:
        body.setdefault("on_disconnect", {"keep_for": "10m"})
    chooses_launcher = launcher is None and "launch" not in body
    body.setdefault("launch", {"launcher": "command" if launcher is None else launcher, **launch})

    job_id = None if job is None else id_of(job)
    # One more than the limit, so that `add_inputs` refuses a huge directory early.
    found = list(islice(named_inputs(files, credentials), INPUT_FILES_MAX + 1))
    inputs, sources = add_inputs([], found), [source for source, _, _ in found]
    secrets = read_secrets(env_files, confirmed)
    folder, table = read_sources(credentials, dir, each_line, each_row)

    if confirmed:
        body["confirmed"] = True
    elif scripts := excerpts(launch["args"], {target: source for source, target, _ in found}, folder, members.get("chdir")):
        body["scripts"] = scripts
    return Draft(job_id, options, private_env, body, inputs, chooses_launcher, launch, sources, folder, table, secrets)


def keep_secrets_out(drafts: Sequence[Draft], earlier: Iterable[Path] = ()) -> None:
    """The upload of one stage can have the secret of another, or one of the `earlier` version of a schedule."""
    secret_files = {secret.path for draft in drafts for secret in draft.secrets.values()}.union(earlier)
    for draft in drafts if secret_files else ():
        for source in draft.input_sources:
            if source.resolve() in secret_files:
                raise ValueError(f"`files` would send the secret {source}, which every backup would then contain")
        if draft.folder:
            draft.folder.leave_out(secret_files)


def launch_of(
    launcher: str | None, args: Sequence[Word], command: Sequence[Word], env: Mapping[str, Word] | None, image: str | None
) -> dict[str, Any]:
    """Leaves out the launcher, which may depend on the queue."""
    if any(isinstance(words, (str, bytes, PurePath)) for words in (args, command)):
        raise TypeError("`command`, `args` and `files` are lists")
    lacks_work = launcher is None and not command and image is None
    if lacks_work or (command and (args or launcher is not None)):
        raise TypeError("`submit` takes either `command=[...]`, or a `launcher` and perhaps `args`")

    return {
        "args": [word(value, "`command`" if command else "`args`") for value in command or args],
        "env": {name: word(value, f"the variable {name}") for name, value in dict(env or {}).items()},
    }


def setup_member(setup: str | Setup | None, key: Paths | None, is_fresh: bool) -> dict[str, Any] | None:
    """`key` and `is_fresh` add to what `setup` has."""
    keys = path_texts(key) or []
    if setup is None:
        if keys or is_fresh:
            raise TypeError("`setup_key` and `setup_fresh` need a `setup`")
        return None
    if not isinstance(setup, (str, Mapping)):
        raise TypeError(f"`setup` is a shell command in one text, or a dict with `run`, not {setup!r:.80}")

    member: dict[str, Any] = {"run": setup} if isinstance(setup, str) else dict(setup)
    member["key"] = (path_texts(member.get("key")) or []) + keys
    member["fresh"] = is_fresh or member.get("fresh", False)
    return member


def read_sources(
    credentials: Credentials, dir: str | Path | Folder | None, each_line: Lines | None, each_row: Rows | None
) -> tuple[Folder | None, Table | None]:
    return None if dir is None else read_folder(dir, credentials), read_table(each_line, each_row)


def read_folder(dir: str | Path | Folder, credentials: Credentials) -> Folder:
    # It loads `tarfile` and `logging`, which other calls do not need.
    from .folder import Folder

    folder = dir if isinstance(dir, Folder) else Folder(dir, credentials)
    for doubt in folder.doubts():
        warn(doubt)
    return folder
