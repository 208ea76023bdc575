"""A login machine and its nodes in network namespaces, with Slotkeeper or real Slurm on them.

It changes the mounts, the network and the host name, so it runs only in private namespaces.
"""

import functools
import os
import shutil
import socket
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from harness import PROGRAM, Fleet, Sandbox, add_hub, add_machine, wait_for
from harness.tools import TOOLS
from slotkeeper import Client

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


until = functools.partial(wait_for, seconds=120, interval=0.1)


class Lab(Sandbox):
    def __init__(self, nodes=NODES):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "the lab needs private namespaces"
        super().__init__(variables={"PATH": "/usr/sbin:/usr/bin"})
        self.nodes = nodes
        addresses = {name: f"10.77.0.{number}" for number, name in enumerate(nodes, 11)}

        self.folder.chmod(0o755)
        sh(f"""cd {self.folder}; mkdir etc etc-work
            mount -t overlay none -o lowerdir=/etc,upperdir=etc,workdir=etc-work /etc
            mount -t overlay none -o lowerdir={TOOLS}/slurm/usr:/usr /usr; mount -t tmpfs none /run
            rm -f /etc/hosts /etc/resolv.conf; ldconfig -X -i 2>/dev/null; hostname login""")
        hosts = {"localhost": "127.0.0.1", "login": LOGIN, **addresses}
        Path("/etc/hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
        for user, number in USERS.items():
            sh(f"""echo {user}:x:{number}:{number}::{self.folder}/{user}:/bin/bash >>/etc/passwd
                echo '{user}:*:20000::::::' >>/etc/shadow
                echo {user}:x:{number}: >>/etc/group; install -d -o {user} -g {user} {self.folder}/{user}""")

        add_hub(LOGIN)
        self.machines = {name: add_machine(self, name, address) for name, address in addresses.items()}
        for name, machine in self.machines.items():
            subprocess.run([*machine.prefix, "hostname", name], check=True)

    def remove_folder(self):
        # Slurm's jobs may write until the namespaces end.
        shutil.rmtree(self.folder, ignore_errors=True)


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
        # The users may be unable to read the folder of the build.
        program = str(shutil.copy(PROGRAM, lab.folder / "slotkeeper"))
        if os.path.exists(f"{PROGRAM}-slurm"):
            shutil.copy(f"{PROGRAM}-slurm", f"{program}-slurm")
        options = ["--profile", profile]
        self.fleet = Fleet(lab, server_options=options, host=LOGIN, machines=lab.machines, program=program)
        self.path = f"{lab.folder}/bin:{lab.folder}:/usr/bin"
        self.admin("slurm", "install", lab.folder / "bin")
        self.admin("settings", "set", "heartbeat_timeout=60s", "keep_for=10m")

        for node in lab.nodes:
            self.start_agent(node)
        for user in USERS:
            self.output(f"echo {self.admin('invite', 'user', user, '--queue', 'main')} | slotkeeper login", user=user)
        until("all nodes", lambda: self.output("sinfo -h -o %D") == str(len(lab.nodes)))

        os.environ["XDG_CONFIG_HOME"] = str(self.fleet.admin.home)
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda _: Client().request("POST", "/v1/job-numbers"), range(FIRST_JOB - 1)))

    def admin(self, *words):
        return self.fleet.admin.output("--timeout", "60s", *words).strip()

    def start_agent(self, node):
        cpus, gibibytes, gpus = self.lab.nodes[node]
        devices = ["--device", "gpu=" + ",".join(map(str, range(gpus)))] if gpus else []
        size = ["--total-profile", f"cpu={cpus},heap={gibibytes}GiB", *devices]
        self.fleet.start_agent(node, ["--allow-commands", "--as-owner", *size])

    def kill_leader(self):
        """Starts it again once another one leads."""
        leader = self.fleet.leader()
        self.lab.kill(f"server-{leader}")
        self.admin("queues", "list")
        self.fleet.start_server(leader)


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
            lab.start(f"slurmd-{node}", [*lab.machines[node].prefix, "slurmd", "-D"])
        until("Slurm's nodes", lambda: self.run("sinfo -h -o %D%t").stdout.strip() == f"{len(lab.nodes)}idle")
