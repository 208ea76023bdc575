"""The folder of `submit(dir=...)`: what is sent, and what arrives."""

import hashlib
import os
import random
import stat
import subprocess
import tracemalloc

import pytest
from slotkeeper import Client
from slotkeeper.credentials import Credentials
from slotkeeper.folder import CHUNK_BYTES_MAX, Folder

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, secure_cluster, shell_agent

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


def make(top, files):
    for path, content in files.items():
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_bytes(content.encode() if isinstance(content, str) else content)
    return top


def sent(top):
    return sorted(entry.path for entry in Folder(top, Credentials()).entries if not stat.S_ISDIR(entry.mode))


def output(client, job):
    assert client.wait(job, timeout=PATIENCE_SECONDS)["status"] == "succeeded"
    return b"".join(client.logs(job, task=0)).decode()


NAMES = ["a.log", "keep.log", "b1", "b-", "bx", "#x", "!x", "sp ", "x,y", "é", "build/a", "build/keep.log", "src/build"]
NAMES += ["src/a.log", "src/doc/a.md", "doc/a.md", "doc/deep/er/a.md", "doc/deep/b.txt"]


@pytest.mark.parametrize(
    "lines",
    [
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
    ],
)
def test_a_gitignore_means_what_it_means_to_git(tmp_path, lines):
    make(tmp_path, {".gitignore": lines, "src/.gitignore": "!a.log\n/doc/b*", **dict.fromkeys(NAMES, "")})
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    command = ["git", "ls-files", "-z", "--others", "--exclude-per-directory=.gitignore"]
    listed = subprocess.run(command, cwd=tmp_path, check=True, stdout=subprocess.PIPE, text=True).stdout
    assert sent(tmp_path) == sorted(listed.split("\0")[:-1])


def test_the_command_line_sends_the_same_files(tmp_path):
    ignores = {".gitignore": "*.key", "job/.gitignore": "*.{csv,tsv}", "job/.slotkeeperignore": "!needed.csv\ndocs/"}
    names = ["a.key", "a.csv", "a.tsv", "needed.csv", "docs/a", "inner/.git/config", "inner/b.csv", "inner/docs/a"]
    job = make(tmp_path / "top", {**ignores, **{f"job/{name}": "" for name in names}}) / "job"
    always = [".gitignore", ".slotkeeperignore", "needed.csv"]
    with dev_cluster() as cluster, shell_agent(cluster, tmp_path):
        for name, expected in [("outside", "a.key"), ("inside", "inner/b.csv")]:
            command = [os.environ["SLOTKEEPER_BIN"], *cluster.options, "submit", name, "--dir", job, "--launcher", "sh"]
            environment = {**os.environ, "XDG_CACHE_HOME": str(tmp_path)}
            subprocess.run([*command, "--", "find * .[!.]* -type f"], env=environment, check=True, timeout=PATIENCE_SECONDS)
            assert sent(job) == sorted(output(cluster, name).split()) == sorted([*always, expected])
            make(job.parent, {".git/config": ""})


@pytest.mark.parametrize("line", [b"[z-a]", b"*.{key", b"key}", b"key\\", b"[[:number:]]", ".env".encode("utf-16")])
def test_a_line_that_is_not_understood_is_refused(tmp_path, line):
    with pytest.raises(ValueError, match=r"\.gitignore, line 2"):
        Folder(make(tmp_path, {".gitignore": b"# caf\xe9\n" + line}), Credentials())


def test_a_folder_that_is_too_large_or_has_nothing_is_refused_before_any_request(tmp_path):
    client = Client("127.0.0.1:1")
    os.truncate(make(tmp_path, {"data/raw": "", "train.py": ""}) / "data/raw", 600 << 20)
    with pytest.raises(ValueError, match="`data` has 600 MiB"):
        client.submit(command=["true"], dir=tmp_path)
    with pytest.raises(ValueError, match="nothing to send"):
        client.submit(command=["true"], dir=make(tmp_path, {".gitignore": "*"}))
    for wrong in ("", tmp_path / "absent", tmp_path / "train.py"):
        with pytest.raises(NotADirectoryError):
            client.submit(command=["true"], dir=wrong)


def test_the_stream_has_bounded_chunks_and_memory_and_notices_a_file_that_shrinks(tmp_path):
    os.truncate(make(tmp_path, {"large": ""}) / "large", 100 << 20)
    folder = Folder(tmp_path, Credentials())
    tracemalloc.start()
    try:
        assert max(map(len, folder.chunks())) == CHUNK_BYTES_MAX
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()
    os.truncate(tmp_path / "large", 1)
    with pytest.raises(ValueError, match="shrunk"):
        list(folder.chunks())


def test_a_folder_arrives_whole_in_the_jobs_queue_and_is_stored_once(tmp_path):
    large = random.Random(0).randbytes(5 << 20)
    long = f"{'d' * 120}/{'é' * 100}"
    script = "#!/bin/sh\nsha256sum <large; cat link word; test -d empty -a -L link -a ! -e pipe -a ! -e .env"
    top = make(tmp_path / "top", {"run": script, "large": large, long: "far\n", "word": "1", ".env": "", ".gitignore": ".env"})
    (top / "run").chmod(0o700)
    (top / "empty").mkdir()
    (top / "link").symlink_to(long)
    (top / "out").symlink_to("../elsewhere")
    os.mkfifo(top / "pipe")
    with secure_cluster(tmp_path) as admin, shell_agent(admin, tmp_path):
        tenant = Client(admin.server, PATIENCE_SECONDS, token=admin.tenant("team")["token"], tls_ca=admin.ca)
        with pytest.warns(UserWarning) as caught:
            tenant.submit("first", "sh", ["./run"], dir=top)
        assert [str(warning.message).rpartition(": ")[2] for warning in caught] == ["pipe", "out"]
        assert output(tenant, "first") == f"{hashlib.sha256(large).hexdigest()}  -\nfar\n1"
        used = admin.request("GET", "/v1/store")["used_bytes"]
        (top / "pipe").unlink()
        (top / "out").unlink()
        make(top, {"word": "2", "a": "moves all later bytes"})
        admin.put_job("second", queue="team")
        admin.submit("second", "sh", ["./run"], dir=top)
        assert output(tenant, "second").endswith("far\n2")
        assert admin.request("GET", "/v1/store")["used_bytes"] < used + (1 << 20)


def test_without_a_store_a_small_folder_travels_as_files(tmp_path):
    top = make(tmp_path / "top", {"deep/a": "a", "b": "folder", ".env": "", ".slotkeeperignore": ".env"})
    (top / "empty").mkdir()
    (top / "link").symlink_to("deep/a")
    with dev_cluster(options=["--store", "off"]) as cluster, shell_agent(cluster, tmp_path):
        script = "cat deep/a link b; test -d empty -a ! -e .env"
        cluster.submit("job", "sh", [script], dir=top, files=[make(tmp_path, {"b": "file"}) / "b"])
        assert output(cluster, "job") == "aafile"
        with pytest.raises(ValueError, match="the option `store`"):
            cluster.submit("large", "sh", dir=make(top, {"large": bytes(1 << 20)}))
        assert [job["job_id"] for job in cluster.items("/v1/jobs")] == ["job"]
