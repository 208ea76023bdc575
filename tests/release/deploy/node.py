"""What the chart needs beside a bare Kubernetes node: an image, names, Services and volumes."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from commands import output, run
from counterparts import downloads
from harness import PROGRAM, TOP, tools

IMAGE = "localhost/slotkeeper"


def on_node(family):
    """A mark that runs a test beside a new node, whose pods have only addresses of the family `IPv4` or `IPv6`."""

    def wrapper(command, variables):
        downloads.install_kubernetes()
        tools.debian("curl", "strip:binutils")
        image = tools.install_once("image-for-kubernetes", make_image, (PROGRAM, os.stat(PROGRAM).st_mtime_ns))

        own = {name: os.environ[name] for name in ("PATH", "CNI_PLUGINS")}
        own |= {"IMAGE_ROOT": str(image / "root.tar"), "TEST_IMAGE": f"{IMAGE}:1", "IP_FAMILY": family}
        return [str(TOP / "tests/system/providers/kubernetes-node"), *command], variables | own

    wrapper.__name__ = f"on a node with {family}"
    return pytest.mark.started_by(wrapper=wrapper)


def make_image(folder):
    """Writes root.tar, with BusyBox, the program and its libraries."""
    root = shutil.copytree(tools.busybox() / "root", folder / "root", symlinks=True)
    output("strip -o", root / "bin/slotkeeper", PROGRAM)

    # The loader needs its own path. It finds the other libraries in /lib, wherever this machine has them.
    libraries = output("ldd", PROGRAM)
    output("cp --dereference --parents -t", root, *re.findall(r"^\s*(/\S+)", libraries, re.MULTILINE))
    output("install -D -t", root / "lib", *re.findall(r"=> (/\S+)", libraries))
    output("tar -cf", folder / "root.tar", "-C", root, ".")


def start_names_and_services(sandbox):
    address, kubeconfig = os.environ["NODE_IP"], os.environ["KUBECONFIG"]
    plugins = ["bind " + address, "cache 5", "kubernetes cluster.local {", f"kubeconfig {kubeconfig} admin", "}"]
    Path("Corefile").write_text("\n".join([".:53 {", *plugins, "}\n"]))
    sandbox.start("dns", ["coredns", "-conf", "Corefile"])
    Path("resolv.conf").write_text(f"nameserver {address}\n")
    output("mount --bind resolv.conf /etc/resolv.conf")

    # The zeros keep kube-proxy from writing settings of the whole machine.
    zeros = ["oom-score-adj", "conntrack-max-per-core", "conntrack-tcp-timeout-established", "conntrack-tcp-timeout-close-wait"]
    options = [f"--kubeconfig={kubeconfig}", f"--cluster-cidr={os.environ['POD_NETWORK']}", *(f"--{name}=0" for name in zeros)]
    sandbox.start("proxy", ["kube-proxy", *options])


def make_volume(name):
    """The node has no storage class. A volume of the kind `local` gets the pod's fsGroup, as a cloud's disk does."""
    # The node removes its own folder at the end.
    folder = Path(os.environ["KUBECONFIG"]).with_name(name)
    (folder / "lost+found").mkdir(parents=True)

    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["node1"]}
    spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(folder)}}
    spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}}
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
    output("kubectl apply -f -", input=json.dumps(volume))


def prepare(sandbox):
    start_names_and_services(sandbox)
    for number in range(8):
        make_volume(f"volume-{number}")
    output(f"ctr --namespace k8s.io images tag {IMAGE}:1 {IMAGE}:2")

    output("kubectl create namespace streams")
    output("kubectl create namespace workers")
    output("kubectl label namespace streams pod-security.kubernetes.io/enforce=restricted")
    output("kubectl config set-context --current --namespace streams")


def print_state():
    print(run("kubectl get pods --all-namespaces --output wide").stdout)
    print(*run("kubectl get events").stdout.splitlines()[-15:], sep="\n")
    for pod in run("kubectl get pods --output name").stdout.split():
        lines = run("kubectl logs --prefix --tail 300", pod).stdout.splitlines()
        # Audit lines are JSON.
        print(*[line for line in lines if "] {" not in line][-15:], sep="\n")
