"""Private variables and past use, for the people of a cluster made by `server --init`."""

from collections.abc import Iterator

import pytest
from harness import wait_for
from slotkeeper import Client, Refused

from .dev_cluster import PATIENCE_SECONDS, InvitedCluster, invited_cluster


@pytest.fixture
def cluster(tmp_path) -> Iterator[InvitedCluster]:
    with invited_cluster(tmp_path) as started:
        yield started


@pytest.mark.filterwarnings("ignore:.*cannot start on the present machines")
def test_private_variables_are_hidden_from_a_colleague(cluster):
    def shown(client: Client, job: str) -> str:
        return client.batch(job)["launch"]["env"]["KEY"]

    alice, bob = (cluster.add_user(name, "lab") for name in ("alice", "bob"))
    work = {"launcher": "sh", "env": {"KEY": "canary"}}
    alice.submit("open", **work)
    for _ in range(2):
        alice.submit("private", **work, private_env=True)
    alice.put_job("put", private_env=True)
    alice.submit("put", **work)
    configuration = {"priority": 3, "job_master_id": "master", "name": "kept"}
    alice.request("PUT", "/v1/jobs/existing", {**configuration, "lease": "1h"})
    alice.submit("existing", **work, private_env=True)
    assert alice.job("existing").items() >= {**configuration, "lease_ms": 3_600_000}.items()
    for job in ("private", "put", "existing"):
        assert [shown(client, job) for client in (alice, cluster.client(), bob)] == ["canary", "canary", "<hidden>"]
    assert shown(bob, "open") == "canary"
    with pytest.raises(Refused, match="owner"):
        bob.submit("open", **work, private_env=True)


def test_private_env_is_sent_only_when_asked(monkeypatch):
    client, bodies = Client("127.0.0.1:1"), []
    monkeypatch.setattr(client, "_running_job", lambda _job: None)
    monkeypatch.setattr(client, "request", lambda _method, _path, body: bodies.append(body))
    client.put_job("job")
    client.put_job("job", private_env=True)
    assert bodies == [{"priority": 0}, {"priority": 0, "private_env": True}]


def test_usage_outlasts_a_job_and_is_grouped_and_filtered(cluster):
    def keys(client: Client, **query: str) -> list[str]:
        return sorted(row["key"] for row in client.usage(**query)["rows"] if row["core_hours"] > 0)

    cluster.start_agent("worker")
    admin, alice, bob = cluster.client(), cluster.add_user("alice", "lab"), cluster.add_user("bob", "shop")
    for person in (alice, bob):
        job = person.submit(command=["sleep", "1"], cpus=1)["job_id"]
        assert person.wait(job, timeout=PATIENCE_SECONDS)["status"] == "succeeded"
        person.delete_job(job)
    wait_for("the use of both", lambda: keys(admin) == ["lab", "shop"])
    assert keys(admin, by="owner") == ["alice", "bob"]
    assert keys(admin, by="owner", queue="shop") == ["bob"]
    assert keys(admin, owner="alice") == keys(alice) == ["lab"]
    days = admin.usage(since="30d", by="day")
    assert days["is_complete"] and days["since"] < admin.usage()["since"] < days["rows"][0]["key"] <= days["until"]
    with pytest.raises(Refused, match="invalid_request"):
        admin.usage(by="colour")
    with pytest.raises(TypeError, match="either a job"):
        admin.usage("job", by="day")
