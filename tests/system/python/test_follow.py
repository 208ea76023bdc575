"""Following the log of a task that has not started."""

import pytest
from slotkeeper import Blocked

from .dev_cluster import PATIENCE_SECONDS, shell_cluster

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


def follow_until(cluster, monkeypatch, batch, change):
    """Makes the change once the client has begun to wait."""
    changes = [change]

    def pause(_waited):
        if changes:
            changes.pop()(batch)

    with monkeypatch.context() as patch:
        patch.setattr("slotkeeper.output.pause", pause)
        return b"".join(cluster.logs(batch, follow=True))


def test_following_waits_for_the_start_also_after_a_retry(cluster, monkeypatch):
    batch = cluster.submit(None, "sh", ["echo $SLOTKEEPER_ATTEMPT; false"], hold=True)
    with pytest.raises(LookupError):
        cluster.logs(batch)
    assert follow_until(cluster, monkeypatch, batch, cluster.resume) == b"1\n"

    cluster.wait(batch, timeout=PATIENCE_SECONDS)
    assert b"".join(cluster.logs(cluster.retry(batch), follow=True)) == b"2\n"
    assert b"".join(cluster.logs(batch, attempt=1, follow=True)) == b"1\n"


def test_following_ends_if_the_task_cannot_start(cluster, monkeypatch):
    held = cluster.submit(None, "sh", ["true"], hold=True)
    with pytest.raises(LookupError, match="task 5"):
        cluster.logs(held, task=5, follow=True)
    with pytest.raises(LookupError):
        follow_until(cluster, monkeypatch, held, cluster.cancel)

    blocked = cluster.submit(None, "sh", ["true"], after=cluster.submit(None, "sh", ["false"]))
    with pytest.raises(Blocked):
        cluster.logs(blocked, follow=True)
