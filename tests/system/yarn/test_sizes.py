"""Workers of different sizes that compete for room, with the Capacity Scheduler's default of counting only memory."""

from counterparts.hadoop import Hdfs
from counterparts.yarn import Yarn
from flink.clusters import step

from .deployment import Deployment

# The two nodes have 8 GiB each, and the ApplicationMaster takes 1 GiB.
QUEUES = {
    "root.queues": "half,whole",
    "root.half.capacity": 50,
    "root.half.maximum-capacity": 50,
    "root.whole.capacity": 50,
    "root.whole.user-limit-factor": 2,
}


def start_cluster(sandbox) -> Deployment:
    return Deployment(Yarn(Hdfs(sandbox), queues=QUEUES))


def let_large_wait(cluster) -> None:
    """Leaves 4 GiB in the queue, and a worker that waits for 6 GiB."""
    cluster.ensure_master("--queue", "half")
    cluster.order("early", "cpu=1,heap=3GiB")
    cluster.wait_for_workers("early")
    cluster.order("large", "cpu=1,heap=6GiB")
    cluster.wait_for_cause("large", "the headroom in the queue root.half is <memory:4096")


def test_a_worker_beyond_the_headroom_blocks_no_smaller_one(cluster):
    let_large_wait(cluster)
    large = cluster.workers(pool="large")
    cluster.order("small", "cpu=4,heap=512MiB")
    cluster.wait_for_workers("small")

    step("YARN still has the large request, once, and grants it when there is room")
    assert cluster.yarn.metrics()["pendingMB"] == 6144
    cluster.fleet.cli("pools", "delete", "early")
    cluster.wait_for_workers("large")
    assert cluster.workers(pool="large") == large
    cluster.wait_for_containers(3)
    cluster.clear()


def test_smaller_workers_do_not_starve_a_large_one(cluster):
    let_large_wait(cluster)
    cluster.order("first", "cpu=1,heap=2GiB")
    cluster.wait_for_workers("first")

    step("the large worker now lacks only the room of the worker that has overtaken it")
    cluster.fleet.cli("pools", "delete", "early")
    cluster.wait_for_cause("large", "is <memory:5120")
    cluster.order("second", "cpu=1,heap=2GiB")
    cluster.wait_for_cause("second", "it leaves the room to an earlier worker of <memory:6144")

    cluster.fleet.cli("pools", "delete", "first")
    cluster.wait_for_workers("large")
    assert not cluster.workers("running", "second")

    step("the smaller worker has the next turn")
    cluster.fleet.cli("pools", "delete", "large")
    cluster.wait_for_workers("second")
    cluster.clear()


def test_a_worker_that_fits_the_headroom_but_no_node_blocks_no_smaller_one(cluster):
    cluster.stop_master()
    cluster.ensure_master("--queue", "whole")
    cluster.order("early", "cpu=1,heap=5GiB", count=2)
    cluster.wait_for_workers("early", 2)
    cluster.order("large", "cpu=1,heap=4GiB")
    cluster.wait_for_cause("large", "YARN has granted no container")
    large = cluster.workers(pool="large")

    cluster.order("small", "cpu=1,heap=1GiB")
    cluster.wait_for_workers("small")

    cluster.fleet.cli("pools", "delete", "early")
    cluster.wait_for_workers("large")
    assert cluster.workers(pool="large") == large
    cluster.clear()
