"""Logs and files through the Python client."""

import os
import subprocess

import pytest
from dev_cluster import dev_cluster
from slotkeeper import Refused


def test_logs_and_files_arrive_whole(tmp_path):
    (tmp_path / "agent.toml").write_text("id = 'a'\nwork_dir = 'w'\nisolation = 'off'\nlaunchers.sh.command = ['sh', '-c']")
    with dev_cluster() as cluster:
        command = [os.environ["SLOTKEEPER_BIN"], "--servers", ",".join(cluster.servers), "agent", "--config", "agent.toml"]
        with subprocess.Popen(command, cwd=tmp_path) as agent:
            try:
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
            finally:
                agent.terminate()
