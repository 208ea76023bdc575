"""Installs the Helm chart on a real Kubernetes node, and disturbs it while a client allocates.

No acknowledged allocation or result may be lost.
"""

import base64
import contextlib
import json
import os
import re
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import answer, eventually, output, refusal, run, slotkeeper
from harness import PROGRAM, TOP, Sandbox

from .node import IMAGE, on_node, prepare, print_state

CHART = TOP / "deploy/helm/slotkeeper"
SERVICE = "slotkeeper.streams.svc.cluster.local:7400"
HOSTS = [f"slotkeeper-{ordinal}.slotkeeper-members.streams.svc.cluster.local" for ordinal in range(3)]
VALUES = {
    "image": {"repository": IMAGE, "tag": "1", "pullPolicy": "Never"},
    "antiAffinity": "preferred",
    "resources": {"requests": {"cpu": "100m"}},
    "config": 'profile = "wan"\n',
}


def install(release, options="--wait --timeout 3m"):
    output(f"helm install {release} --values values.json {options}", CHART)


def upgrade(options=""):
    output(f"helm upgrade slotkeeper --reuse-values {options}", CHART)


def pods(selection=""):
    return json.loads(output(f"kubectl get pods --output json {selection}"))["items"]


def pod_ids(selection=""):
    return [pod["metadata"]["uid"] for pod in pods(selection)]


def secret(name):
    data = json.loads(output("kubectl get secret --output json", name))["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def status_of(url, *options):
    return run("curl --silent --max-time 20 --cacert ca.pem --output /dev/null --write-out %{http_code}", url, *options).stdout


def all_serve():
    ready = all(status_of(f"https://{host}:7400/readyz") == "200" for host in HOSTS)
    return ready and [member["role"] for member in answer("members list")["members"]] == ["voter"] * 3


def install_securely():
    """The namespace has the Pod Security level `restricted`."""
    install("slotkeeper")
    Path("ca.pem").write_text(secret("slotkeeper-tls")["ca.crt"])
    Path("admin.token").write_text(secret("slotkeeper-admin")["token"])
    os.environ["SLOTKEEPER_SERVERS"] = ",".join(f"https://{host}:7400" for host in HOSTS)
    os.environ |= {"SLOTKEEPER_TLS_CA": os.path.abspath("ca.pem"), "SLOTKEEPER_TOKEN_FILE": os.path.abspath("admin.token")}

    eventually("all servers to serve", all_serve)
    output("kubectl exec slotkeeper-0 -- slotkeeper status")
    eventually("a refusal without a token", lambda: status_of(f"https://{SERVICE}/v1/jobs") == "401")
    assert status_of(f"http://{HOSTS[0]}:7400/livez") != "200", "a server answers without TLS"
    eventually("the Service", lambda: answer(f"--servers https://{SERVICE} jobs list") == [])


def start_agent(sandbox, name, options):
    Path(f"{name}.token").write_text(slotkeeper(f"tokens create {name} --role worker --task-manager {name}"))
    command = [PROGRAM, "agent", "--token-file", f"{name}.token", "--id", name, *options.split()]
    return sandbox.start(name, command, env=os.environ)


def store_a_result(sandbox):
    """The agent ends, so that only the servers have the result."""
    store = answer("store status")
    assert (store["kind"], store["size_bytes"]) == ("replicated", 6 * 2**30), "the store does not fit the volumes"

    agent = start_agent(sandbox, "once", "--work-dir work-of-once --allow-commands --work-user root --isolation off")
    eventually("the agent", lambda: answer("task-managers get once"))
    Path("project").mkdir()
    Path("project/input").write_bytes(os.urandom(2 * 2**20))
    slotkeeper("submit stored --dir project --require-result output -- cp input output")
    slotkeeper("wait job stored --timeout 3m")

    sandbox.terminate("once")
    assert agent.returncode == 0


def all_copies_have_the_result():
    Path("output").unlink(missing_ok=True)
    slotkeeper("cp stored:output output")
    states = {copy["state"] for copy in answer("store status")["copies"]}
    return Path("output").read_bytes() == Path("project/input").read_bytes() and states == {"complete"}


def identities(allocations):
    return [(held["allocation_id"], held["slot_index"], held["fencing_token"]) for held in allocations]


class Client:
    """Allocates twice a second, and remembers what was acknowledged."""

    def __init__(self, executor):
        self.acknowledged = []
        self.must_stop = threading.Event()
        self.requests = executor.submit(self.allocate)

    def allocate(self):
        for _ in range(1000):
            self.acknowledged += identities(answer("--timeout 150s alloc demo --wait 60s")["allocations"])
            if self.must_stop.wait(0.5):
                return

    def check_nothing_is_lost(self):
        eventually("all servers to serve", all_serve)
        assert not self.requests.done(), f"a request of the client has failed: {self.requests.exception()}"
        goal = len(self.acknowledged) + 2
        eventually("two more allocations", lambda: len(self.acknowledged) >= goal)

        expected = set(self.acknowledged)
        assert expected <= set(identities(answer("allocations list --job demo")))
        eventually("the stored result", all_copies_have_the_result)

    def finish(self):
        self.must_stop.set()
        self.requests.result()
        assert len(answer("allocations list --job demo")) == len(self.acknowledged), "a repeated request was granted twice"


@contextlib.contextmanager
def cluster_under_load(**values):
    """Yields the client."""
    with Sandbox() as sandbox, contextlib.chdir(sandbox.folder), contextlib.ExitStack() as stack:
        stack.push(lambda error_type, *_: print_state() if error_type else None)
        prepare(sandbox)
        Path("values.json").write_text(json.dumps(VALUES | values))
        install_securely()
        store_a_result(sandbox)

        # With the default lease, the agent would stop its work while all servers are down, as it must.
        slotkeeper("settings set heartbeat_timeout=5min")
        start_agent(sandbox, "worker-1", "--slots 1000")
        slotkeeper("jobs put demo")
        client = Client(stack.enter_context(ThreadPoolExecutor()))
        stack.callback(client.must_stop.set)
        client.check_nothing_is_lost()

        logs = output("kubectl logs --selector app.kubernetes.io/name=slotkeeper --tail -1")
        assert re.search("^{.*/v1/jobs/demo", logs, re.MULTILINE), "the pods' logs have no audit line"
        yield client


def delete_the_pod_of_the_leader():
    cluster = answer("members list")
    (address,) = [member["api_addr"] for member in cluster["members"] if member["node_id"] == cluster["leader_id"]]
    output("kubectl delete pod", address.split(".")[0])


def delete_all_pods():
    output("kubectl delete pods --all")


def evict(pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return output(f"kubectl create --raw /api/v1/namespaces/streams/pods/{pod}/eviction -f -", input=json.dumps(eviction))


def drain_the_node():
    # On a cordoned node, the evicted pod cannot return.
    output("kubectl cordon node1")
    eventually("the first eviction", lambda: evict("slotkeeper-0"))
    assert "disruption budget" in refusal(evict, "slotkeeper-1")
    output("kubectl uncordon node1")


def roll_an_upgrade():
    names = ("slotkeeper-admin", "slotkeeper-ca", "slotkeeper-tls")
    before = list(map(secret, names))
    assert "replicas must stay 3" in refusal(upgrade, "--set replicas=5")

    upgrade("--set-string image.tag=2 --set workerNamespaces={workers}")
    output("kubectl rollout status statefulset/slotkeeper --timeout 3m")
    assert [pod["spec"]["containers"][0]["image"] for pod in pods()] == [f"{IMAGE}:2"] * 3
    assert list(map(secret, names)) == before

    may_create_pods = "kubectl auth can-i create pods --as system:serviceaccount:streams:slotkeeper"
    output(f"{may_create_pods} --namespace workers")
    assert "no" in refusal(output, may_create_pods)


def renew_the_certificate():
    def all_have_the_new_name():
        return all(status_of("https://slots.example:7400/livez", "--connect-to", f"::{host}:") == "200" for host in HOSTS)

    before, certificate = pod_ids(), secret("slotkeeper-tls")["tls.crt"]
    output("kubectl delete secret slotkeeper-tls")
    upgrade()
    assert secret("slotkeeper-tls")["tls.crt"] != certificate

    upgrade("--set tls.extraNames={slots.example}")
    # The kubelet refreshes a pod's files when the pod changes, and otherwise within about a minute.
    output("kubectl annotate pods --all renewed=yes")
    eventually("the new name", all_have_the_new_name)
    assert pod_ids() == before, "a pod was restarted"


def lose_a_volume():
    (old,) = [member["node_id"] for member in answer("members list")["members"] if member["api_addr"].startswith("slotkeeper-1.")]
    upgrade(f"--set replace.ordinal=1 --set-string replace.nodeId={old}")
    output("kubectl delete pvc/data-slotkeeper-1 pod/slotkeeper-1")
    eventually("the old member to leave", lambda: all(member["node_id"] != old for member in answer("members list")["members"]))


def install_again():
    """This also starts the new member without `replace`."""
    output("helm uninstall slotkeeper")
    output("kubectl wait --for=delete pods --all --timeout 2m")
    install("slotkeeper")


def check_own_secrets():
    domain = "own-slotkeeper-members.streams.svc.cluster.local"
    slotkeeper("tls ca --dir own")
    slotkeeper(f"tls cert server --dir own --host *.{domain}")
    Path("own/token").write_text(secrets.token_hex(24))
    # The Secret has the keys that cert-manager writes.
    files = "--from-file=tls.crt=own/server.pem --from-file=tls.key=own/server-key.pem --from-file=ca.crt=own/ca.pem"
    output(f"kubectl create secret generic own-tls {files}")
    output("kubectl create secret generic own-admin --from-file=own/token")

    install("own", "--set replicas=1,tls.existingSecret=own-tls,auth.existingSecret=own-admin --wait --timeout 3m")
    access = f"--servers https://own-slotkeeper-0.{domain}:7400 --tls-ca own/ca.pem --token-file own/token"
    eventually("a write", lambda: answer(f"{access} jobs put other"))
    assert output("kubectl get secrets --selector app.kubernetes.io/instance=own --output name") == ""


def check_one_server_on_a_node():
    def are_kept_off():
        spread = pods("--selector app.kubernetes.io/instance=spread")
        conditions = [one for pod in spread for one in pod["status"].get("conditions", [])]
        placements = [one for one in conditions if one["type"] == "PodScheduled"]
        return sorted(one["status"] != "True" and "anti-affinity" in one["message"] for one in placements)

    install("spread", "--set antiAffinity=required")
    eventually("two pods that are kept off the node", lambda: are_kept_off() == [False, True, True])


@on_node("IPv4")
def test_the_chart_loses_nothing_in_faults_and_upgrades(program, root, helm):
    with cluster_under_load() as client:
        for disturb in (delete_the_pod_of_the_leader, delete_all_pods, drain_the_node, roll_an_upgrade, renew_the_certificate):
            disturb()
            client.check_nothing_is_lost()

        others = pod_ids("slotkeeper-0 slotkeeper-2")
        lose_a_volume()
        client.check_nothing_is_lost()
        assert pod_ids("slotkeeper-0 slotkeeper-2") == others

        install_again()
        client.check_nothing_is_lost()
        client.finish()

        check_own_secrets()
        check_one_server_on_a_node()


@on_node("IPv6")
def test_the_chart_works_with_only_ipv6(program, root, helm):
    with cluster_under_load(listenAddress="::") as client:
        for disturb in (delete_the_pod_of_the_leader, delete_all_pods):
            disturb()
            client.check_nothing_is_lost()

        assert [address["ip"][:6] for pod in pods() for address in pod["status"]["podIPs"]] == ["fd77::"] * 3
