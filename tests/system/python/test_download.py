"""Downloads of folders, patterns and results."""

import os
import pickle
from pathlib import Path

import pytest
from slotkeeper import Incomplete, Refused

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, shell_agent, shell_cluster

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


TREE = """mkdir -p out/deep out/none; echo $SLOTKEEPER_TASK_INDEX >a.json; seq 400000 >out/large
touch out/b.csv out/deep/c.json run; chmod +x run; ln -s out/deep latest"""


def run(cluster, script, **options):
    return cluster.wait(cluster.submit(None, "sh", [script], **options), timeout=PATIENCE_SECONDS)


def names(top):
    return sorted(str(path.relative_to(top)) for path in top.rglob("*") if path.is_file())


@pytest.fixture(scope="module")
def tree(cluster):
    return run(cluster, TREE, array=[2, 5], required_results="*.json", results="out/deep")


def test_the_default_is_the_declared_results_of_all_tasks(cluster, tree, tmp_path):
    expected = ["2/a.json", "2/out/deep/c.json", "5/a.json", "5/out/deep/c.json"]
    assert cluster.download(tree, to=tmp_path) == [tmp_path / name for name in expected]
    assert (names(tmp_path), (tmp_path / "5/a.json").read_text()) == (expected, "5\n")


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (Path("out/deep"), "out/deep/c.json"),
        ("./out/**", "out/b.csv out/deep/c.json out/large"),
        ("**/*.json", "a.json out/deep/c.json"),
        ("out/**/?.{csv,json}", "out/b.csv out/deep/c.json"),
        ("l*/[a-c].json", "latest/c.json"),
        (["*.json", "a.json", "run"], "a.json run"),
    ],
)
def test_a_path_means_what_it_means_for_results(cluster, tree, tmp_path, path, expected):
    assert len(cluster.download(tree, path, to=tmp_path, task=2)) == len(expected.split())
    assert names(tmp_path) == expected.split()


def test_a_folder_arrives_whole_and_a_skipped_link_is_named(cluster, tree, tmp_path):
    with pytest.raises(Incomplete, match="task 2: `latest` is a link"):
        cluster.download(tree, ".", to=tmp_path, task=2)

    assert (tmp_path / "out/large").read_text().split() == [str(number + 1) for number in range(400_000)]
    assert (tmp_path / "out/none").is_dir()
    assert [os.access(tmp_path / name, os.X_OK) for name in ("run", "a.json")] == [True, False]


def test_a_search_reads_all_pages(cluster, tmp_path):
    assert len(cluster.download(run(cluster, "touch $(seq 1100)"), "*99", to=tmp_path)) == 11


def test_missing_tasks_and_files_are_named_and_the_rest_arrives(cluster, tmp_path):
    batch = run(cluster, "i=$SLOTKEEPER_TASK_INDEX; [ $i = 0 ] || touch a.json; [ $i != 1 ]", tasks=3)
    with pytest.raises(Incomplete, match=r"task 0: no file matches .*\n  task 1: the status is failed") as caught:
        cluster.download(batch, "*.json", to=tmp_path)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.files, list(error.missing)) == ([tmp_path / "2/a.json"], [0, 1])

    with pytest.warns(UserWarning, match="may be incomplete"):
        assert cluster.download(batch, "a.json", to=tmp_path, task=1) == [tmp_path / "a.json"]
    with pytest.raises(Incomplete, match="absent"):
        cluster.download(batch, "absent", to=tmp_path, task=2)
    for path, text in [(None, "declares no results"), ([], "empty"), ("../a", "not inside"), ("{a", "stray")]:
        with pytest.raises(ValueError, match=text):
            cluster.download(batch, path, to=tmp_path)


def test_an_uploaded_file_does_not_pass_for_a_result(cluster, tmp_path):
    (tmp_path / "model").write_text("old")
    with pytest.warns(UserWarning, match="has not written it"):
        batch = run(cluster, "true", dir=tmp_path, results="model")
    with pytest.raises(Incomplete, match="has not written it"):
        cluster.download(batch, to=tmp_path / "out")


def test_a_broken_copy_leaves_the_local_file_as_it_was(cluster, tree, tmp_path, monkeypatch):
    def breaking(*_):
        yield b"half"
        raise Refused({"code": "file_unavailable", "detail": "it has changed"})

    (tmp_path / "a.json").write_text("old")
    monkeypatch.setattr(cluster, "_file", breaking)
    with pytest.raises(Incomplete, match="has changed"):
        cluster.download(tree, "a.json", to=tmp_path, task=2)
    assert (names(tmp_path), (tmp_path / "a.json").read_text()) == (["a.json"], "old")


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

        assert len(cluster.download(batch, to=tmp_path / "results")) == 2
        with pytest.warns(UserWarning, match="only the stored results"):
            assert len(cluster.download(batch, "out", to=tmp_path / "folder")) == 1
