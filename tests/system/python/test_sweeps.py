"""Tables, stages, mended retries and the use of a batch."""

from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from slotkeeper import Refused

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, invited_cluster, outputs, shell_cluster
from .interfaces import Differs, Refusal, both_interfaces, check, connect, examples, refused
from .test_folders import make

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "total_profile = 'cpu=4,heap=4GiB'") as started:
        yield started


PRINT_LINE = ['printf %s "$SLOTKEEPER_TASK_INPUT"']
PRINT_ROW = ['printf %s "$SLOTKEEPER_ROW_NAME|$SLOTKEEPER_ROW_RATE"']


NOT_UTF_8 = Refusal("line 1 is not UTF-8")
TABLES = {
    "blank lines and ends": (("each_line", b"a \t\r\n\r\nb\r c"), ["a", "b", " c"]),
    "no lines": (("each_line", b""), Refusal(Differs("empty", "no line for a task"))),
    "byte-order mark": (("each_row", "\ufeffname;rate\r\né;0,1\r\n".encode()), ["é|0,1"]),
    "quotes": (("each_row", b'name\trate\r\n"a,""b""\r\nc"\t1\r\n\r\n'), ['a,"b"\nc|1']),
    "after a quote": (
        ("each_row", b'name,rate\n"Hello" she said,1\n'),
        Refusal("line 2 has text after a closing quote", Refused),
    ),
    "too many values": (("each_row", b"name,rate\na,0,5\n"), Refusal("line 2 has 3", Refused)),
    "too long a row": (("each_row", b"name,rate\n1," + b"a" * (65 << 10)), Refusal("64 KiB")),
    "Windows-1250": (("each_row", "name;rate\nŁódź;1\n".encode("cp1250")), Refusal("line 2 is not UTF-8")),
    "Windows-1252": (("each_line", "café".encode("cp1252")), NOT_UTF_8),
    "UTF-16": (("each_row", "name\trate\né\t1\n".encode("utf-16")), Differs(NOT_UTF_8, ["é|1"])),
    "UTF-16 without a mark": (("each_line", "a\nb".encode("utf-16-le")), Differs(Refusal("not text", Refused), NOT_UTF_8)),
}


@examples(TABLES)
def test_a_file_gives_tasks_or_is_refused(interface, cluster, tmp_path, given, expected):
    option, content = given
    (tmp_path / "table").write_bytes(content)
    script, table = PRINT_LINE if option == "each_line" else PRINT_ROW, {option: str(tmp_path / "table")}
    check(interface, lambda: outputs(cluster, connect(interface, cluster).submit(None, "sh", script, **table)), expected)


def test_each_value_gets_a_task(cluster):
    values = [0, Path("a b"), '$(echo x), "é"', " padded "]
    assert outputs(cluster, cluster.submit(None, "sh", PRINT_LINE, each_line=iter(values))) == list(map(str, values))


def test_each_dict_gets_a_task_with_its_values_as_they_are(cluster):
    rows = [{"name": 'a,"b"\nc', "rate": 0.1}, {"rate": None, "name": " d "}]
    assert outputs(cluster, cluster.submit(None, "sh", PRINT_ROW, each_row=rows)) == ['a,"b"\nc|0.1', " d |"]
    assert outputs(cluster, cluster.submit(None, "sh", PRINT_ROW, each_row=[{"name": "a;b\tc"}], confirmed=True)) == ["a;b\tc|"]


@both_interfaces
@pytest.mark.parametrize(
    ("script", "rows", "cause"),
    [
        ("echo $SLOTKEEPER_ROW_RATE", "lr\n1", "the table does not give"),
        ("echo ${SLOTKEEPER_ROW_RATE:-1}", "lr\n1", "SLOTKEEPER_ROW_LR is unused"),
        ("echo $SLOTKEEPER_ROW_RATE", None, "has no table"),
        ("echo $SLOTKEEPER_ROW_N\r", "n\n1", "Windows line ends"),
        ("true", "a,n\nx,1\ny,5\nTotal,6", "line 4 .* totals"),
    ],
)
def test_a_sweep_on_wrong_values_runs_only_if_it_is_confirmed(interface, cluster, tmp_path, script, rows, cause):
    make(tmp_path, {"run.sh": f"true\n{script}\n", "table": rows})
    submit = partial(connect(interface, cluster).submit, None, "sh", ["sh run.sh"], each_row=rows and tmp_path / "table")
    for upload in ({"dir": tmp_path}, {"files": [tmp_path / "run.sh"]}):
        with refused(interface, cause, Refused):
            submit(**upload)

    # Scripts pass `--yes` to every command, so it does not excuse a missing column.
    expected = Differs(True, Refusal(cause)) if cause == "the table does not give" else True
    check(interface, lambda: bool(outputs(cluster, submit(dir=tmp_path, confirmed=True))), expected)


def test_a_new_folder_or_table_is_checked_too(cluster, tmp_path):
    options = {"args": ["echo $SLOTKEEPER_ROW_SIDE; sh run.sh"], "each_row": [{"side": 1}], "dir": tmp_path}
    (tmp_path / "run.sh").write_text("false")
    batch = cluster.wait(cluster.submit(None, "sh", **options), timeout=PATIENCE_SECONDS)
    cluster.put_schedule("checked", "sh", every="@yearly", **options)

    (tmp_path / "run.sh").write_text("echo $SLOTKEEPER_ROW_SIZE")
    with pytest.raises(Refused, match="reads SLOTKEEPER_ROW_SIZE"):
        cluster.retry(batch, dir=tmp_path)
    with pytest.raises(Refused, match="reads SLOTKEEPER_ROW_SIZE"):
        cluster.set_schedule("checked", dir=tmp_path)
    with pytest.raises(Refused, match="reads SLOTKEEPER_ROW_SIDE"):
        cluster.retry(batch, each_row=[{"size": 1}])

    batch = cluster.wait(cluster.submit(None, "sh", ["false"], each_row=[{"side": 1}]), timeout=PATIENCE_SECONDS)
    with pytest.raises(Refused, match="no longer gives SLOTKEEPER_ROW_SIDE"):
        cluster.retry(batch, each_row=[{"size": 1}])
    cluster.retry(batch, each_row=[{"size": 1}], confirmed=True)


def test_the_server_refuses_a_65th_secret_of_a_schedule(tmp_path):
    (tmp_path / "word").write_text("word")
    secrets = {f"V{number}": tmp_path / "word" for number in range(64)}
    with dev_cluster() as cluster:
        with pytest.warns(UserWarning, match="no run"):
            stored = cluster.put_schedule("full", "sh", every="@yearly", env_files=secrets)["env_files"]["V0"]
        with pytest.raises(Refused, match="at most 64"):
            cluster.request("PATCH", "/v1/schedules/full", {"env_files": {"W": stored}})


def test_a_limit_is_checked_before_any_upload(cluster, tmp_path, monkeypatch):
    for upload in ("_upload", "_upload_secrets"):
        monkeypatch.setattr(cluster, upload, lambda *_, **__: pytest.fail("something was uploaded"))
    (tmp_path / "data").write_bytes(bytes(600_000))
    (tmp_path / "list").write_text("USER=me\nPASSWORD=word\n")
    (tmp_path / "rows.csv").write_text("a\n" + '"1"\n' * 100_001)

    for options, cause in [
        ({"retries": 1001}, "retries: at most 1000"),
        ({"each_row": tmp_path / "rows.csv"}, "at most 100000 rows"),
        ({"env_files": {f"V{number}": tmp_path / "list" for number in range(65)}}, "at most 64 secrets"),
        ({"env_files": {"V": tmp_path / "list"}}, "list of variables"),
    ]:
        with pytest.raises((Refused, ValueError), match=cause):
            cluster.submit(None, "sh", ["true"], dir=tmp_path, **options)

    for stages, cause in [
        ({f"s{number}": {} for number in range(101)}, "at most 100 stages"),
        ({name: {"files": [tmp_path / "data"]} for name in "abc"}, "2 MiB together"),
        ({"a": {}, "b": {"tasks": 100_001}}, "1 to 100000"),
    ]:
        with pytest.raises((Refused, ValueError), match=cause):
            cluster.submit_pipeline("large", stages, launcher="sh", dir=tmp_path)


def test_an_array_chooses_rows_of_a_table_of_several_chunks(cluster):
    lines = [f"{index}{'€' * 10}" for index in range(100_000)]
    assert outputs(cluster, cluster.submit(None, "sh", PRINT_LINE, each_line=lines, array=[0, 99_999])) == [lines[0], lines[-1]]


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"each_line": []}, ValueError, "empty"),
        ({"each_line": ["a", " "]}, ValueError, "item 1"),
        ({"each_line": ["a\nb"]}, ValueError, "several lines"),
        ({"each_line": ["a" * (1 << 16)] * 1024}, ValueError, "64 MiB"),
        ({"each_line": ["a" * (1 << 20)]}, ValueError, "64 KiB"),
        ({"each_row": [{"a": 1}, {"b": 1}]}, ValueError, "keys"),
        ({"each_row": [{"a": None}]}, ValueError, "blank"),
        ({"each_row": {"a": [1, 2]}}, TypeError, "list of dicts"),
        ({"each_line": [1], "each_row": [{"a": 1}]}, TypeError, "not both"),
    ],
)
def test_a_bad_table_is_refused(cluster, options, error, text):
    with pytest.raises(error, match=text):
        cluster.submit(None, "sh", **options)


def test_a_table_and_a_new_folder_need_a_store(tmp_path):
    (tmp_path / "file").touch()
    with dev_cluster(options=["--store", "off"]) as cluster:
        with pytest.raises(ValueError, match="needs a store"):
            cluster.submit(None, "sh", each_line=[1])
        with pytest.raises(ValueError, match="needs a store"):
            cluster.retry(cluster.put_job("job"), dir=tmp_path)


def test_a_mended_sweep_passes_its_results_to_the_next_stage(cluster, tmp_path):
    (tmp_path / "factor").write_text("1")
    script = "expr $SLOTKEEPER_ROW_RATE '*' $(cat factor) >out"
    rows = [{"rate": rate} for rate in (1, "x", "y", "z")]
    sweep = cluster.submit("sweep", "sh", [script], each_row=rows, dir=tmp_path, required_results="out")
    merge = cluster.submit(None, "sh", ["cat inputs/sweep/*/out"], input_from=sweep)
    assert cluster.wait(sweep, timeout=PATIENCE_SECONDS)["failed"] == 3
    assert next(cluster.tasks(sweep, "failed"))["row"] == {"line": 3, "text": "rate=x"}

    rows = [{"rate": rate} for rate in (1, 2, 3, 4)]
    with pytest.raises(Refused, match="rows"):
        cluster.retry(sweep, each_row=rows[1:])
    cluster.retry(sweep, task=[1, 3], each_row=rows)
    assert cluster.wait(sweep, timeout=PATIENCE_SECONDS)["failed"] == 1

    (tmp_path / "factor").write_text("10")
    cluster.retry(sweep, task=cluster.tasks(sweep, "failed"), each_row=rows, dir=tmp_path)
    assert outputs(cluster, merge) == ["1\n2\n30\n4\n"]


def test_an_administrator_corrects_the_table_of_a_person(tmp_path):
    with invited_cluster(tmp_path) as cluster, pytest.warns(UserWarning, match="cannot start"):
        alice = cluster.add_user("alice", "team")
        for _ in range(2):
            batch = alice.submit("job", "sh", each_line=["old"], private_env=True)

        cluster.client().retry(alice.cancel(batch), each_line=["new"])
        assert [task["row"]["text"] for task in alice.tasks(batch)] == ["new"]


def test_a_retry_gets_a_new_size_and_the_usage_shows_it(cluster):
    script = "[ $SLOTKEEPER_ATTEMPT = 2 ] || sleep 600"
    batch = cluster.submit(None, "sh", [script], cpus=0.25, mem="64M", time=timedelta(seconds=1))
    cluster.wait(batch, timeout=PATIENCE_SECONDS)
    assert cluster.batch_usage(batch)["timed_out"] == 1

    outputs(cluster, cluster.retry(batch, cpus=0.5, mem="128M", time=timedelta(hours=1)))
    usage = cluster.batch_usage(batch)
    assert usage["granted"] == {"cpu_millis": 500, "memory_bytes": 128 << 20, "max_duration": "1h"}
    assert (usage["timed_out"], usage["duration_ms"]["tasks"]) == (0, 1)


def test_a_job_that_never_fits_gives_one_warning_in_each_call(cluster):
    with pytest.warns(UserWarning) as caught:
        huge = cluster.submit("huge", "sh", mem="9000G")
        later = cluster.submit("later", "sh", after=huge)
        with pytest.raises(TimeoutError):
            cluster.wait(later, timeout=0.3)
        cluster.retry(cluster.cancel(huge), mem="8000G")

    subjects = [str(warning.message).partition(" cannot start")[0] for warning in caught]
    assert subjects == ["job `huge`", *["job `later` waits for job `huge`, which"] * 2, "job `huge`"]
    assert {warning.filename for warning in caught} == {__file__}

    # Here the filter of this file makes the warning an error, which ends the wait.
    with pytest.raises(UserWarning, match="cannot start"):
        cluster.logs(huge, follow=True)
