"""A login machine and its nodes in network namespaces, with Slotkeeper or real Slurm on them.

It changes the mounts, the network and the host name, so it runs only in the namespaces of `exec_in_lab`.
"""

import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from slotkeeper import Client

TOOLS = Path(os.environ["SLURM_TEST_TOOLS"])
LOGIN = "10.77.0.1"
USERS = {"alice": 2001, "bob": 2002}
# Both clusters count from here, so that ids have one width and a test can find them in any text.
FIRST_JOB = 700


class Node(NamedTuple):
    cpus: int = 8
    gibibytes: int = 16
    gpus: int = 2


NODES = {"node1": Node(), "node2": Node()}


def sh(line):
    subprocess.run(["sh", "-ec", line], check=True)


def until(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still not so: {what}"
        time.sleep(0.1)
    return result


class Lab(ExitStack):
    def __init__(self, nodes=NODES):
        super().__init__()
        self.nodes = nodes
        addresses = {name: f"10.77.0.{number}" for number, name in enumerate(nodes, 11)}
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "start this with tests/slurm/run"
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="slurm-", ignore_cleanup_errors=True)))
        self.folder.chmod(0o755)
        sh(f"""cd {self.folder}; mkdir etc etc-work logs
            mount -t overlay none -o lowerdir=/etc,upperdir=etc,workdir=etc-work /etc
            mount -t overlay none -o lowerdir={TOOLS}/slurm/usr:/usr /usr; mount -t tmpfs none /run
            rm -f /etc/hosts /etc/resolv.conf; ldconfig -X -i 2>/dev/null; hostname login
            ip link set lo up; ip link add br0 type bridge; ip address add {LOGIN}/24 dev br0; ip link set br0 up""")
        hosts = {"localhost": "127.0.0.1", "login": LOGIN, **addresses}
        Path("/etc/hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
        for user, number in USERS.items():
            sh(f"""echo {user}:x:{number}:{number}::{self.folder}/{user}:/bin/bash >>/etc/passwd
                echo '{user}:*:20000::::::' >>/etc/shadow
                echo {user}:x:{number}: >>/etc/group; install -d -o {user} -g {user} {self.folder}/{user}""")
        self.holders = {name: self.add_node(name, address) for name, address in addresses.items()}

    def add_node(self, name, address):
        holder = self.start(name, ["unshare", "--net", "--uts", "sleep", "infinity"]).pid
        until("the node has its namespaces", lambda: Path(f"/proc/{holder}/comm").read_text() == "sleep\n")
        sh(f"""ip link add {name} type veth peer name eth0 netns {holder}; ip link set {name} master br0 up
            nsenter -t {holder} -n -u sh -ec 'hostname {name}; ip link set lo up
              ip address add {address}/24 dev eth0; ip link set eth0 up'""")
        return holder

    def start(self, name, command, node=None, **variables):
        entering = ["nsenter", "-t", self.holders[node], "-n", "-u"] if node else []
        with open(self.folder / "logs" / name, "a") as log:
            environment = {"PATH": "/usr/sbin:/usr/bin", **variables}
            process = subprocess.Popen([*map(str, entering + command)], stdout=log, stderr=log, env=environment)
        self.callback(process.wait, 90)
        self.callback(process.terminate)
        return process


class Cluster:
    """What a user has on the login machine."""

    path = "/usr/bin"

    def __init__(self, lab):
        self.lab = lab

    def spawn(self, line, folder=None, user="alice", tools=None):
        home = self.lab.folder / user
        path = f"{TOOLS}/{tools}/bin:{self.path}" if tools else self.path
        variables = {"HOME": str(home), "USER": user, "LOGNAME": user, "PATH": path, "LANG": "C.UTF-8", "SHELL": "/bin/bash"}
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        identity = {"user": USERS[user], "group": USERS[user], "extra_groups": [], "start_new_session": True}
        return subprocess.Popen(["bash", "-c", line], cwd=folder or self.new_folder(user), env=variables, **pipes, **identity)

    def run(self, line, seconds=240, **options):
        process = self.spawn(line, **options)
        try:
            stdout, stderr = process.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, 9)
            stdout, stderr = process.communicate()
        return subprocess.CompletedProcess(line, process.returncode, stdout, stderr)

    def output(self, line, **options):
        ended = self.run(line, **options)
        assert ended.returncode == 0, f"{line}\nstatus {ended.returncode}\n{ended.stdout[-4000:]}\n{ended.stderr[-4000:]}"
        return ended.stdout.strip()

    def new_folder(self, user="alice"):
        folder = Path(tempfile.mkdtemp(dir=self.lab.folder / user))
        shutil.chown(folder, user, user)
        return folder


class Slotkeeper(Cluster):
    """Three servers with TLS. The users are tenants of the queue `main`, and their work runs as them."""

    def __init__(self, lab, profile="slow"):
        super().__init__(lab)
        self.profile = profile
        self.program = shutil.copy(os.environ["SLOTKEEPER_BIN"], lab.folder / "slotkeeper")
        self.path = f"{lab.folder}/bin:{lab.folder}:/usr/bin"
        self.admin("slurm", "install", lab.folder / "bin")
        self.servers = {}
        self.start_server(1, "--init")
        until("the first invitation", (lab.folder / "data-1/admin.invite").exists)
        self.admin("login", "--invite-file", lab.folder / "data-1/admin.invite")
        for number in (2, 3):
            self.start_server(number, SLOTKEEPER_INVITE=self.admin("invite", "server"))
        until("three voters", lambda: self.admin("members", "list").count("voter") == 3)
        self.admin("settings", "set", "heartbeat_timeout=60s", "keep_for=10m")
        self.agents = {}
        for node in lab.nodes:
            self.start_agent(node)
        for user in USERS:
            self.output(f"echo {self.admin('invite', 'user', user, '--queue', 'main')} | slotkeeper login", user=user)
        until("all nodes", lambda: self.output("sinfo -h -o %D") == str(len(lab.nodes)))
        os.environ["XDG_CONFIG_HOME"] = str(lab.folder / "admin/.config")
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda _: Client().request("POST", "/v1/job-numbers"), range(FIRST_JOB - 1)))

    def admin(self, *words):
        variables = {"HOME": str(self.lab.folder / "admin"), "SLOTKEEPER_TIMEOUT": "60s"}
        ended = subprocess.run([self.program, *map(str, words)], env=variables, capture_output=True, text=True)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.strip()

    def start_server(self, number, *options, **variables):
        addresses = ["--api-addr", f"{LOGIN}:74{number}0", "--peer-addr", f"{LOGIN}:74{number}1"]
        command = [self.program, "server", "--data-dir", self.lab.folder / f"data-{number}", "--profile", self.profile]
        self.servers[number] = self.lab.start(f"server-{number}", [*command, *addresses, *options], **variables)

    def start_agent(self, node):
        cpus, gibibytes, gpus = self.lab.nodes[node]
        devices = ["--device", "gpu=" + ",".join(map(str, range(gpus)))] if gpus else []
        size = ["--total-profile", f"cpu={cpus},heap={gibibytes}GiB", *devices, "--work-dir", self.lab.folder / node]
        command = [self.program, "agent", "--allow-commands", "--as-owner", *size]
        self.agents[node] = self.lab.start(f"agent-{node}", command, node, SLOTKEEPER_INVITE=self.admin("invite", "worker"))

    def kill_leader(self):
        """Starts it again once another one leads."""
        number = int(until("a leader", lambda: re.search(r"leader +\S+:74(\d)0", self.admin("members", "list")))[1])
        self.servers[number].kill()
        self.admin("queues", "list")
        self.start_server(number)


class Slurm(Cluster):
    """Debian's Slurm with accounting, and without delays between its scheduling passes."""

    def __init__(self, lab):
        super().__init__(lab)
        state = lab.folder / "slurm"
        sh(f"""mkdir -p {state} /etc/slurm /run/munge; cd {state}; for n in $(seq 0 15); do mknod gpu$n c 240 $n; done
            umask 077; head -c 128 /dev/urandom >key
            printf '%s\\n' DbdHost=login SlurmUser=root StorageType=accounting_storage/mysql StorageHost=127.0.0.1 \\
              StorageUser=root >/etc/slurm/slurmdbd.conf""")
        gpus = [f"NodeName={name} Name=gpu File={state}/gpu[0-{own.gpus - 1}]\n" for name, own in lab.nodes.items() if own.gpus]
        Path("/etc/slurm/gres.conf").write_text("".join(gpus))
        Path("/etc/slurm/cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        settings = f"""ClusterName=lab SlurmctldHost=login SlurmUser=root StateSaveLocation={state} FirstJobId={FIRST_JOB}
            SlurmdSpoolDir={state}/%n SlurmdPidFile=/run/%n.pid ProctrackType=proctrack/linuxproc MailProg=/bin/true
            SelectType=select/cons_tres SelectTypeParameters=CR_CPU_Memory DefMemPerCPU=64 GresTypes=gpu MaxJobCount=50000
            SlurmdParameters=config_overrides SchedulerParameters=batch_sched_delay=0,sched_min_interval=0 MessageTimeout=60
            AccountingStorageType=accounting_storage/slurmdbd AccountingStorageHost=login AccountingStoreFlags=job_comment"""
        nodes = [
            f"NodeName={name} Sockets=1 CoresPerSocket={cpus} RealMemory={gibibytes * 1024} Gres=gpu:{gpus}"
            for name, (cpus, gibibytes, gpus) in lab.nodes.items()
        ]
        lines = [*settings.split(), *nodes, "PartitionName=main Nodes=ALL Default=YES", ""]
        Path("/etc/slurm/slurm.conf").write_text("\n".join(lines))

        def works(line):
            return lambda: subprocess.run(line, shell=True, capture_output=True).returncode == 0

        lab.start("munge", ["munged", "--foreground", "--force", "--key-file", state / "key", "--seed-file", state / "seed"])
        database = f"--no-defaults --user=root --datadir={state}/database --innodb-flush-log-at-trx-commit=0"
        sh(f"mariadb-install-db {database} --auth-root-authentication-method=normal --skip-test-db >/dev/null")
        lab.start("mariadb", ["mariadbd", *database.split(), f"--socket={state}/socket", "--bind-address=127.0.0.1"])
        until("MariaDB", works(f"mariadb-admin --no-defaults --socket={state}/socket ping"))
        lab.start("slurmdbd", ["slurmdbd", "-D"])
        until("slurmdbd", works("sacctmgr -i add cluster lab"))
        lab.start("slurmctld", ["slurmctld", "-D"])
        for node in lab.nodes:
            lab.start(f"slurmd-{node}", ["slurmd", "-D"], node)
        until("Slurm's nodes", lambda: self.run("sinfo -h -o %D%t").stdout.strip() == f"{len(lab.nodes)}idle")
