"""The provider `yarn`, on a YARN with all that its Services API needs."""

from counterparts.hadoop import Hdfs
from counterparts.yarn import Yarn
from flink.clusters import step
from harness import wait_for

from .deployment import CONTAINER_USER, USER, Deployment


def start_cluster(sandbox) -> Deployment:
    yarn = Yarn(Hdfs(sandbox), settings={"yarn.webapp.api-service.enable": "true"}, jars="yarn-services")
    yarn.start_zookeeper()
    for path in ("/tmp", "/yarn-services"):
        yarn.hdfs.make_public_folder(path)

    providers = ""
    agent = f"{sandbox.folder / USER}/slotkeeper agent --allow-commands --work-user {CONTAINER_USER}"
    for name, command in (("services", agent), ("broken", "false")):
        providers += f'[providers.{name}]\nkind = "yarn"\nuser = "{USER}"\ncommand = "{command}"\n'
        providers += f'urls = ["{yarn.webs[yarn.active()]}"]\n'
    return Deployment(yarn, providers=providers)


def test_a_refused_or_failed_service_shows_its_cause(cluster):
    cluster.put_pool("huge", "--min", 1, "--max", 1, provider="services", profile="cpu=1,heap=9GiB")
    cluster.wait_for_cause("huge", "larger than configured max container memory")
    cluster.clear()

    cluster.put_pool("broken", "--min", 1, "--max", 1, provider="broken")
    cluster.wait_for_cause("broken", "yarn logs -applicationId application_")
    cluster.clear()


def test_a_service_runs_a_task_and_stops_without_zookeeper(cluster):
    cluster.put_pool("pool", "--min", 1, "--max", 1, provider="services")
    wait_for("the worker", lambda: cluster.workers("running"), interval=1)
    assert cluster.fleet.run("run", "--", "echo", "hello").stdout == "hello\n"

    step("YARN answers no DELETE without ZooKeeper")
    cluster.sandbox.kill("zookeeper")
    cluster.clear()
