"""The folder of `dir` and `--dir`: what is sent, and what arrives."""

import hashlib
import os
import random
import subprocess
import tracemalloc
from functools import partial
from pathlib import Path

import pytest
from slotkeeper import Client
from slotkeeper.credentials import Credentials
from slotkeeper.folder import CHUNK_BYTES_MAX, Folder

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, outputs, secure_cluster, shell_agent, shell_cluster
from .interfaces import Differs, Refusal, both_interfaces, check, connect, examples, refused

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


def make(top, files):
    """A text or bytes give a file, a number a file of that size, a `Path` a link, and None a directory."""
    for name, content in files.items():
        path = top / name
        path.parent.mkdir(parents=True, exist_ok=True)
        match content:
            case None:
                path.mkdir()
            case Path():
                path.symlink_to(content)
            case int():
                path.touch()
                os.truncate(path, content)
            case _:
                path.write_bytes(content.encode() if isinstance(content, str) else content)
    return top


def sent(interface, cluster, folder):
    """The files, links and empty directories that a task finds, sorted."""
    script = r"find . -type f -printf '%P\n' -o -type l -printf '%P -> %l\n' -o -empty -printf '%P/\n'"
    (listing,) = outputs(cluster, connect(interface, cluster).submit(None, "sh", [script], dir=folder))
    return sorted(listing.splitlines())


NO_FOLDER = Refusal(Differs("is not a folder", "--dir"), NotADirectoryError)
FOLDERS = {
    "links and empty directories": ({"job/a b/é": "", "job/l": Path("a b"), "job/none": None}, ["a b/é", "l -> a b", "none/"]),
    "git's own files": ({"job/.git/config": "", "job/module/.git": "gitdir: none", "job/module/.env": ""}, ["module/.env"]),
    "a link to the folder": ({"real/a": "", "job": Path("real")}, ["a"]),
    "too large": (
        {"job/data/raw": 600 << 20, "job/train.py": ""},
        Refusal(Differs("`data` has 600 MiB", "`data/raw` has 600 MiB")),
    ),
    "all is ignored": ({"job/.gitignore": "*", "job/train.py": ""}, Refusal("nothing to send")),
    "empty": ({"job": None}, Refusal("nothing to send")),
    "absent": ({}, NO_FOLDER),
    "a file": ({"job": ""}, NO_FOLDER),
}


@examples(FOLDERS)
def test_a_folder_is_sent_or_refused(interface, cluster, tmp_path, monkeypatch, given, expected):
    if isinstance(expected, Refusal):
        monkeypatch.setattr(Client, "_retry", lambda *_: pytest.fail("the Python client has sent a request"))
    check(interface, lambda: sent(interface, cluster, make(tmp_path, given) / "job"), expected)


@both_interfaces
def test_an_empty_path_does_not_mean_the_current_folder(interface, cluster):
    check(interface, lambda: sent(interface, cluster, ""), NO_FOLDER)


NESTED_NAMES = ["a.key", "a.csv", "a.tsv", "needed.csv", "docs/a", "inner/.git/config", "inner/b.csv", "inner/docs/a"]
NESTED = {".gitignore": "*.key", "job/.gitignore": "*.{csv,tsv}", "job/.slotkeeperignore": "!needed.csv\ndocs/"}
NESTED |= {f"job/{name}": "" for name in NESTED_NAMES}
BAD_LINE = Refusal(Differs(r"\.gitignore, line 2", r"\.gitignore: line 2"))
NOT_UTF_8 = Refusal(r"\.gitignore.* is not UTF-8")
IGNORE_FILES = {
    "outside a repository": (NESTED, [".gitignore", ".slotkeeperignore", "a.key", "inner/", "needed.csv"]),
    "inside a repository": (NESTED | {".git/config": ""}, [".gitignore", ".slotkeeperignore", "inner/b.csv", "needed.csv"]),
    "info/exclude": ({".git/info/exclude": "/job/a", "job/a": "", "job/b": ""}, ["b"]),
    **{line: ({"job/.gitignore": f"# café\n{line}"}, BAD_LINE) for line in ["[z-a]", "*.{key", "key}", "key\\"]},
    "an unknown class": ({"job/.gitignore": "\n[[:number:]]"}, Differs(BAD_LINE, [".gitignore"])),
    "UTF-16": ({"job/.gitignore": b"# caf\xe9\n" + ".env".encode("utf-16")}, Differs(BAD_LINE, NOT_UTF_8)),
    # The Python client reads the bytes, as git does.
    "Latin-1": ({"job/.gitignore": b"# caf\xe9\na", "job/a": ""}, Differs([".gitignore"], NOT_UTF_8)),
}


@examples(IGNORE_FILES)
def test_ignore_files_choose_what_is_sent(interface, cluster, tmp_path, given, expected):
    check(interface, lambda: sent(interface, cluster, make(tmp_path, given) / "job"), expected)


NAMES = ["a.log", "keep.log", "b1", "b-", "bx", "#x", "!x", "sp ", "x,y", "é", "build/a", "build/keep.log", "src/build"]
NAMES += ["src/a.log", "src/doc/a.md", "doc/a.md", "doc/deep/er/a.md", "doc/deep/b.txt"]
GITIGNORES = [
    "*.log\n!keep.log",
    "\ufeff/a.log  \r\n\r\n#x\r\nbuild/\r\n",
    "build\n!build/keep.log",
    "build/*\n!build/keep.log",
    "doc/*.md",
    "doc/**/a.md",
    "**/doc/a.md",
    "doc/**\n!doc/deep/\n!*.txt",
    "*\n!*/\n!*.md",
    "/**\n!/doc",
    "do**md\n**.log",
    "b[0-9]\nx,y\né",
    "b[!0-9]\nsrc[!x]build",
    "b[x-]\nsrc?build",
    "\\#x\n\\!x\nsp\\ ",
    "b[[:digit:]x]\n[[:punct:]]x",
    "b[]\\-]\nb[1\nb[\rx]",
    "/\n!",
]


@pytest.fixture(scope="module")
def repositories(tmp_path_factory):
    """One repository for each of GITIGNORES, named by its index, so that one job can list them all."""
    top = tmp_path_factory.mktemp("repositories")
    for index, lines in enumerate(GITIGNORES):
        make(top / str(index), {".gitignore": lines, "src/.gitignore": "!a.log\n/doc/b*", **dict.fromkeys(NAMES, "")})
        subprocess.run(["git", "init", "--quiet", top / str(index)], check=True)
    return top


@both_interfaces
def test_a_gitignore_means_what_it_means_to_git(interface, cluster, repositories):
    files = [Path(name) for name in sent(interface, cluster, repositories) if not name.endswith("/")]

    arrived, expected = {}, {}
    for index, lines in enumerate(GITIGNORES):
        command = ["git", "ls-files", "-z", "--others", "--exclude-per-directory=.gitignore"]
        expected[lines] = set(subprocess.check_output(command, cwd=repositories / str(index), text=True).split("\0")[:-1])
        arrived[lines] = {str(file.relative_to(str(index))) for file in files if file.is_relative_to(str(index))}
    assert arrived == expected


def test_the_stream_has_bounded_chunks_and_memory_and_notices_a_file_that_shrinks(tmp_path):
    folder = Folder(make(tmp_path, {"large": 100 << 20}), Credentials())
    tracemalloc.start()
    try:
        assert max(map(len, folder.chunks())) == CHUNK_BYTES_MAX
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()
    os.truncate(tmp_path / "large", 1)
    with pytest.raises(ValueError, match="shrunk"):
        list(folder.chunks())


@both_interfaces
def test_a_folder_arrives_whole_in_the_jobs_queue_and_is_stored_once(interface, tmp_path):
    large = random.Random(0).randbytes(5 << 20)
    long = f"{'d' * 120}/{'é' * 100}"
    script = "#!/bin/sh\nsha256sum <large; cat link word; test -d empty -a -L link -a ! -e pipe -a ! -e .env"
    top = make(tmp_path / "top", {"run": script, "large": large, long: "far\n", "word": "1", ".env": "", ".gitignore": ".env"})
    (top / "run").chmod(0o700)
    make(top, {"empty": None, "link": Path(long), "out": Path("../elsewhere"), "up": Path("..")})
    os.mkfifo(top / "pipe")
    with secure_cluster(tmp_path) as admin, shell_agent(admin, tmp_path):
        token = admin.tenant("team")["token"]
        tenant = Client(admin.server, PATIENCE_SECONDS, token=token, tls_ca=admin.ca)
        client = partial(interface, admin.server, PATIENCE_SECONDS, tls_ca=admin.ca)
        with pytest.warns(UserWarning) as caught:
            client(token=token).submit("first", "sh", ["./run"], dir=top)
        named = [str(warning.message).rpartition(": ")[2] for warning in caught]
        assert named == (["pipe", "out, up"] if interface is Client else ["`pipe`", "`out`, `up`"])
        assert outputs(tenant, "first") == [f"{hashlib.sha256(large).hexdigest()}  -\nfar\n1"]
        used = admin.request("GET", "/v1/store")["used_bytes"]
        for name in ("pipe", "out", "up"):
            (top / name).unlink()
        make(top, {"word": "2", "a": "moves all later bytes"})
        admin.put_job("second", queue="team")
        client(token_file=admin.token_file).submit("second", "sh", ["./run"], dir=top)
        assert outputs(tenant, "second")[0].endswith("far\n2")
        assert admin.request("GET", "/v1/store")["used_bytes"] < used + (1 << 20)


@both_interfaces
def test_without_a_store_a_small_folder_travels_as_files(interface, tmp_path):
    top = make(tmp_path / "top", {"deep/a": "a", "b": "folder", ".env": "", ".slotkeeperignore": ".env"})
    make(top, {"empty": None, "link": Path("deep/a")})
    with dev_cluster(options=["--store", "off"]) as cluster, shell_agent(cluster, tmp_path):
        client, script = connect(interface, cluster), "cat deep/a link b; test -d empty -a ! -e $PWD/.env"
        client.submit("job", "sh", [script], dir=top, files=[make(tmp_path, {"b": "file"}) / "b"])
        assert outputs(cluster, "job") == ["aafile"]
        with refused(interface, "the option `store`"):
            client.submit("large", "sh", dir=make(top, {"large": bytes(1 << 20)}))
        assert [job["job_id"] for job in cluster.items("/v1/jobs")] == ["job"]
