"""Downloads of folders, patterns and results."""

import os
import pickle
from pathlib import Path

import pytest
from slotkeeper import Client, Incomplete, Refused

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, shell_agent, shell_cluster
from .interfaces import CommandLine, Differs, Refusal, both_interfaces, check, connect, examples, refused

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


TREE = """mkdir -p out/deep out/none; echo $SLOTKEEPER_TASK_INDEX >a.json; seq 400000 >out/large
touch out/b.csv out/deep/c.json run 'log[1]'; chmod +x run; ln -s out/deep latest"""


def run(cluster, script, **options):
    return cluster.wait(cluster.submit(None, "sh", [script], **options), timeout=PATIENCE_SECONDS)


def names(top):
    return sorted(str(path.relative_to(top)) for path in top.rglob("*") if path.is_file())


@pytest.fixture(scope="module")
def tree(cluster):
    return run(cluster, TREE, array=[2, 5], required_results="*.json", results="out/deep")


@both_interfaces
def test_the_default_is_the_declared_results_of_all_tasks(interface, cluster, tree, tmp_path):
    expected = ["2/a.json", "2/out/deep/c.json", "5/a.json", "5/out/deep/c.json"]
    assert connect(interface, cluster).download(tree, to=tmp_path) == [tmp_path / name for name in expected]
    assert (names(tmp_path), (tmp_path / "5/a.json").read_text()) == (expected, "5\n")


PATHS = {
    "a file": ("out/b.csv", ["out/b.csv"]),
    "a directory": (Path("out/deep"), ["out/deep/c.json"]),
    "all below a directory": ("./out/**", ["out/b.csv", "out/deep/c.json", "out/large"]),
    "any depth": ("**/*.json", ["a.json", "out/deep/c.json"]),
    "alternatives": ("out/**/?.{csv,json}", ["out/b.csv", "out/deep/c.json"]),
    "through a link": ("l*/[a-c].json", ["latest/c.json"]),
    "brackets in a name": ("log[1]", Differs(Refusal("no file matches", Incomplete), ["log[1]"])),
    "escaped brackets": (r"log\[1\]", ["log[1]"]),
    "absent": ("absent", Refusal("absent", Incomplete)),
    "no match": ("*.absent", Refusal("no file matches", Incomplete)),
    "outside": ("../a", Refusal(Differs("not inside", "leads out"))),
    "an open brace": ("{a", Refusal(Differs("stray", "unclosed"))),
}


@examples(PATHS)
def test_a_path_means_what_it_means_for_results(interface, cluster, tree, tmp_path, given, expected):
    def download():
        files = connect(interface, cluster).download(tree, given, to=tmp_path, task=2)
        assert len(files) == len(names(tmp_path))
        return names(tmp_path)

    check(interface, download, expected)


def test_a_list_of_paths_gives_each_file_once(cluster, tree, tmp_path):
    assert len(cluster.download(tree, ["*.json", "a.json", "run"], to=tmp_path, task=2)) == 2
    assert names(tmp_path) == ["a.json", "run"]


@both_interfaces
def test_a_folder_arrives_whole_and_a_skipped_link_is_named(interface, cluster, tree, tmp_path):
    with refused(interface, Differs("task 2: `latest` is a link", 'latest": a link'), Incomplete):
        connect(interface, cluster).download(tree, ".", to=tmp_path, task=2)

    assert (tmp_path / "out/large").read_text().split() == [str(number + 1) for number in range(400_000)]
    assert (tmp_path / "out/none").is_dir()
    assert [os.access(tmp_path / name, os.X_OK) for name in ("run", "a.json")] == [True, False]


@pytest.fixture(scope="module")
def many_files(cluster):
    return run(cluster, "touch $(seq 1100)")


@both_interfaces
def test_a_search_reads_all_pages(interface, cluster, many_files, tmp_path):
    assert len(connect(interface, cluster).download(many_files, "*99", to=tmp_path)) == 11


@pytest.fixture(scope="module")
def gaps(cluster):
    """Task 0 writes no file, and task 1 fails."""
    return run(cluster, "i=$SLOTKEEPER_TASK_INDEX; [ $i = 0 ] || touch a.json; [ $i != 1 ]", tasks=3)


@both_interfaces
def test_missing_tasks_and_files_are_named_and_the_rest_arrives(interface, cluster, gaps, tmp_path):
    client = connect(interface, cluster)
    with refused(interface, r"task 0: no file matches .*\n  .*task 1: the status is failed", Incomplete):
        client.download(gaps, "*.json", to=tmp_path / "all")
    assert names(tmp_path / "all") == ["2/a.json"]

    with pytest.warns(UserWarning, match="may be incomplete"):
        assert client.download(gaps, "a.json", to=tmp_path / "one", task=1) == [tmp_path / "one/a.json"]


def test_the_error_lists_the_files_and_tasks_and_a_download_needs_a_path(cluster, gaps, tmp_path):
    with pytest.raises(Incomplete) as caught:
        cluster.download(gaps, "*.json", to=tmp_path)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.files, list(error.missing)) == ([tmp_path / "2/a.json"], [0, 1])

    for path, text in [(None, "declares no results"), ([], "empty")]:
        with pytest.raises(ValueError, match=text):
            cluster.download(gaps, path, to=tmp_path)


@both_interfaces
def test_an_uploaded_file_does_not_pass_for_a_result(interface, cluster, tmp_path):
    (tmp_path / "model").write_text("old")
    with pytest.warns(UserWarning, match="has not written it"):
        batch = run(cluster, "true", dir=tmp_path, results="model")
    with refused(interface, Differs("has not written it", "no file matches"), Incomplete):
        connect(interface, cluster).download(batch, to=tmp_path / "out")


def test_a_broken_copy_leaves_the_local_file_as_it_was(cluster, tree, tmp_path, monkeypatch):
    def breaking(*_):
        yield b"half"
        raise Refused({"code": "file_unavailable", "detail": "it has changed"})

    (tmp_path / "out").mkdir()
    (tmp_path / "out/large").write_text("old")
    monkeypatch.setattr(cluster, "_file", breaking)
    with pytest.raises(Incomplete, match="has changed"):
        cluster.download(tree, "out/large", to=tmp_path, task=2)
    assert (names(tmp_path), (tmp_path / "out/large").read_text()) == (["out/large"], "old")


def test_a_bad_or_incomplete_listing_is_named(cluster, tree, tmp_path, monkeypatch):
    items = [{"name": name, "kind": "file"} for name in ("..", "../a", str(tmp_path / "a"))]
    monkeypatch.setattr(cluster, "_pages", lambda *_: [{"file": {"kind": "directory"}, "items": items, "incomplete": True}])
    with pytest.raises(Incomplete, match="beyond the limits") as caught:
        cluster.download(tree, ".", to=tmp_path / "out", task=2)
    assert (str(caught.value).count("no file name"), names(tmp_path)) == (3, [])


def test_without_the_machine_the_results_arrive_and_a_folder_warns(tmp_path):
    with dev_cluster() as cluster:
        with shell_agent(cluster, tmp_path):
            batch = run(cluster, TREE, required_results="**/*.json")

        # One test has both interfaces, because they can share this cluster.
        for interface, warning in [(Client, "only the stored results"), (CommandLine, "only the stored files")]:
            client, to = connect(interface, cluster), tmp_path / interface.__name__
            assert len(client.download(batch, to=to / "results")) == 2
            with pytest.warns(UserWarning, match=warning):
                assert len(client.download(batch, "out", to=to / "folder")) == 1
