"""Logs and files through the Python client."""

from pathlib import Path

import pytest
from harness import wait_for
from slotkeeper import Refused

from .dev_cluster import batch_with_gaps, dev_cluster, shell_agent

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


def test_logs_and_files_arrive_whole(tmp_path):
    with dev_cluster() as cluster, shell_agent(cluster, tmp_path, "isolation = 'off'"):
        cluster.put_job("job")
        [slot] = cluster.allocate("job", wait=60, launch={"launcher": "sh", "args": ["seq 0 99999 | tee n; seq 3 >&2"]})
        numbers = "".join(f"{number}\n" for number in range(100_000)).encode()
        assert b"".join(cluster.logs(slot, follow=True)) == numbers
        [process] = cluster.processes("job")
        assert b"".join(cluster.logs(process, stderr=True, tail=2)) == b"2\n3\n"
        assert [entry["name"] for entry in cluster.files(process)] == ["n"]
        assert b"".join(cluster.read_file(process, "n")) == numbers
        with pytest.raises(Refused, match="leads out"):
            list(cluster.read_file(process, "../stdout.log"))


def test_each_attempt_has_a_record_and_a_log(tmp_path: Path) -> None:
    script = "echo $SLOTKEEPER_TASK_INDEX.$SLOTKEEPER_ATTEMPT; [ $SLOTKEEPER_ATTEMPT = 2 ] || exit 3"
    script += "; [ $SLOTKEEPER_TASK_INDEX = 0 ] || exec sleep 600"
    with dev_cluster() as cluster, shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", [script], tasks=2, retries=1)
        wait_for("three records", lambda: len(list(cluster.attempts("job"))) == 3)
        first, second = cluster.attempts("job", task=0)
        assert [(ended["outcome"], ended["exit_code"]) for ended in (first, second)] == [("failed", 3), ("succeeded", 0)]
        assert b"".join(cluster.logs(first)) == b"0.1\n"
        assert b"".join(cluster.logs("job", task=0)) == b"0.2\n"
        wait_for("the running attempt", lambda: b"".join(cluster.logs("job", task=1)) == b"1.2\n")
        assert [b"".join(cluster.logs("job", task=1, attempt=attempt)) for attempt in (1, 2)] == [b"1.1\n", b"1.2\n"]
        with pytest.raises(LookupError, match="attempt 3 of task 1"):
            cluster.logs("job", task=1, attempt=3)
        for process, choice in [("job", {"attempt": 1}), (second, {"attempt": 1}), (second, {"task": 1})]:
            with pytest.raises(TypeError, match="either a process"):
                cluster.logs(process, **choice)
        cluster.cancel("job")


def test_each_gap_in_a_log_raises_an_error_after_the_rest(tmp_path: Path) -> None:
    with dev_cluster() as cluster, batch_with_gaps(cluster, tmp_path):
        for task, (gap, end) in enumerate([("were removed", b"0100\n"), ("10 bytes of output", b"one\n"), ("is missing", b"")]):
            pieces: list[bytes] = []
            with pytest.raises(Refused, match=gap):
                pieces.extend(cluster.logs("job", task=task))
            assert b"".join(pieces).endswith(end)

        assert b"".join(cluster.logs("job", task=0, tail=1)) == b"%099d\n" % 100
        with pytest.warns(UserWarning, match="10 bytes of output could not be written") as caught:
            assert b"".join(cluster.logs("job", task=1, tail=1)) == b"one\n"
        assert caught[0].filename == __file__
