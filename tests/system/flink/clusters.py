"""Real Flink clusters, launched by Slotkeeper or standalone, and the job `RunningSums` with its expected result."""

import collections
import functools
import os
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

from counterparts.downloads import debians_jdk
from harness import PATIENCE_SECONDS, PROGRAM, TOP, Fleet, Security, free_ports, http, start_dev, wait_for
from harness.network import PLAIN_OPENER, make_opener

HA_FACTORY = "io.slotkeeper.flink.SlotkeeperHaServicesFactory"
# These options save about a third of a short-lived JVM's processor time.
CHEAP_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xshare:auto"
# Small processes on free ports.
SMALL_PROCESSES = {
    "env.java.opts.jobmanager": CHEAP_JVM,
    "env.java.opts.taskmanager": CHEAP_JVM,
    "rest.bind-port": "0",
    "taskmanager.memory.managed.size": "16m",
}
# The fixed restart delay does not grow over repeated faults, as the default one does.
FLINK_OPTIONS = SMALL_PROCESSES | {
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": "1000",
    "restart-strategy.fixed-delay.delay": "1s",
}
# The tests check results, not times. These limits keep a busy machine from causing faults of its own.
LEASE = {"slotkeeper.leader.lease": "15s"}
# With this option, only Flink's restore finds state that does not fit, after the old job has stopped.
NO_HANDOVER = {"slotkeeper.handover": "false"}
# The adaptive scheduler, without its long waits before a change of parallelism. Flink 2 renamed the keys.
ADAPTIVE = {
    "jobmanager.scheduler": "adaptive",
    "jobmanager.adaptive-scheduler.scaling-interval.min": "1s",
    "jobmanager.adaptive-scheduler.resource-stabilization-timeout": "2s",
    "jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling": "1s",
    "jobmanager.adaptive-scheduler.submission.resource-stabilization-timeout": "2s",
}
# For a standalone Flink on ZooKeeper.
TUNED = {"high-availability.zookeeper.client.session-timeout": "6s", "heartbeat.interval": "1s", "heartbeat.timeout": "5s"}


def start_zookeeper(sandbox, class_path):
    """Returns the options with which Flink uses it."""
    (port,), file = free_ports(1), sandbox.folder / "zoo.cfg"
    settings = {"tickTime": 2000, "dataDir": sandbox.folder / "zookeeper", "admin.enableServer": "false"}
    settings |= {"clientPortAddress": "127.0.0.1", "clientPort": port}
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    main_class = "org.apache.zookeeper.server.ZooKeeperServerMain"
    sandbox.start("zookeeper", ["java", *CHEAP_JVM.split(), "-cp", class_path, main_class, file])
    wait_for("ZooKeeper", lambda: socket.create_connection(("127.0.0.1", port))).close()
    return {"high-availability.type": "zookeeper", "high-availability.zookeeper.quorum": f"127.0.0.1:{port}"}


class FlinkFleet(Fleet):
    """A fleet whose agents offer the Flink installation that is `flink_home` at their start."""

    def __init__(self, sandbox, flink_home, agents=0, **options):
        super().__init__(sandbox, **options)
        self.flink_home = flink_home
        for index in range(agents):
            self.start_agent(f"agent-{index}")

    def start_agent(self, name, options=("--slots", 8, "--total-profile", "cpu=16,heap=16GiB"), program=()):
        own = ["--address", self.machine_of(name).address]
        if self.flink_home:
            own += ["--flink-home", self.flink_home]
        super().start_agent(name, [*own, *options], program)

    def log_file(self, allocation):
        return self.folder / allocation["task_manager_id"] / allocation["allocation_id"] / "work/flink.log"

    def log_of(self, allocation):
        """Flink's log of an allocation so far."""
        file = self.log_file(allocation)
        return file.read_text() if file.exists() else ""


def patient_fleet(sandbox, flink, agents, security=Security.NONE, servers=3, server_options=()):
    """A fleet with long timeouts. It has no work user, so that its tests need no root."""
    options = ["--profile", "wan", *server_options]
    fleet = FlinkFleet(sandbox, flink.home, servers=servers, security=security, work_user=None, server_options=options)
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "30s"})
    for index in range(agents):
        fleet.start_agent(f"agent-{index}")
    return fleet


def start_flink_dev(sandbox, flink, *options, home=None):
    # The downloaded Flink has no plug-in, so `dev` builds one.
    dev = start_dev(sandbox, "--data-dir", sandbox.folder / "dev", "--flink-home", home or flink.download, *options)
    dev.api("/v1/settings", "PATCH", {"heartbeat_timeout": "30s"})
    return dev


def step(text):
    print(f"  {time.strftime('%H:%M:%S')} {text}", flush=True)


@functools.cache
def fetch(version):
    """Downloads Flink, and the Java that its scripts need."""
    debians_jdk()
    return subprocess.run([TOP / "flink/fetch", version], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def version_for_earlier_releases(version):
    """Slotkeeper 0.7.0 accepts no Flink after 2.3."""
    return min(version, "2.3.0")


class Flink:
    """A Flink installation in `folder` that has the plug-in, made of links to the downloaded one, and the test job."""

    def __init__(self, version, folder, jobs="tests/system/flink/java"):
        self.download, self.home, self.folder = fetch(version), folder / "flink", folder
        subprocess.run(["cp", "--recursive", "--symbolic-link", self.download, self.home], check=True)
        subprocess.run([PROGRAM, "flink", "install", self.home], stdout=subprocess.DEVNULL, check=True)
        self.plug_in = self.home / "lib/slotkeeper-flink.jar"
        self.version = next((self.home / "lib").glob("flink-dist-*.jar")).stem.removeprefix("flink-dist-")
        self.jobs = self.build(jobs)

    def build(self, sources):
        jar = self.folder / f"{sources.replace('/', '-')}.jar"
        subprocess.run([TOP / "flink/build", self.home, jar, TOP / sources], check=True)
        return jar

    def run(self, *arguments):
        """Runs `flink run` and returns its output."""
        folders = {"FLINK_LIB_DIR": f"{self.home}/lib", "FLINK_LOG_DIR": f"{self.home}/log"}
        # Flink's scripts do not start Java 24 or later, so they get the distribution's.
        environment = {**os.environ, **folders, "JAVA_TOOL_OPTIONS": CHEAP_JVM, "JAVA_HOME": str(debians_jdk())}
        command = [self.home / "bin/flink", "run", *map(str, arguments)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
        if done.returncode != 0:
            raise AssertionError(f"flink run failed: {done.stdout}{done.stderr}")
        return done.stdout

    def java(self, main_class, *jvm_options):
        return ["java", *CHEAP_JVM.split(), *jvm_options, "-cp", f"{self.jobs}:{self.home}/lib/*", main_class]


def dashed(options):
    return [word for key, value in options.items() for word in ("-D", f"{key}={value}")]


@functools.cache
def tls_client(key=None):
    """With the PEM text of a cluster's key, it shows that key and trusts no other."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if key is None:
        context.verify_mode = ssl.CERT_NONE
        return context

    with tempfile.NamedTemporaryFile("w") as file:
        print(key, file=file, flush=True)
        context.load_cert_chain(file.name)
        context.load_verify_locations(file.name)
    return context


class Launched:
    """A cluster that `slotkeeper flink up` starts."""

    def __init__(self, slotkeeper, name, base_options=FLINK_OPTIONS):
        self.slotkeeper, self.name, self.base_options = slotkeeper, name, base_options

    def up_arguments(self, *arguments, options=()):
        memory = ["--jobmanager-memory", "900m", "--taskmanager-memory", "1g"]
        return ["flink", "up", self.name, *memory, *dashed({**self.base_options, **dict(options)}), *arguments]

    def up(self, *arguments, options=()):
        return self.slotkeeper.cli(*self.up_arguments(*arguments, options=options))

    def listed(self):
        return next((cluster for cluster in self.slotkeeper.cli("flink", "list") if cluster["name"] == self.name), None)

    def election(self):
        return self.slotkeeper.api(f"/v1/elections/flink.{self.name}")

    def records(self, prefix=""):
        items = self.slotkeeper.api(f"/v1/elections/flink.{self.name}/records?prefix={prefix}")["items"]
        return {record["key"]: record for record in items}

    def jobmanagers(self):
        return self.slotkeeper.allocations(f"flink.{self.name}.jobmanagers")

    def taskmanagers(self):
        return self.slotkeeper.allocations(f"flink.{self.name}.taskmanagers")

    def leader(self):
        """The allocation of the leading JobManager."""
        return wait_for("a leading JobManager", lambda: self.jobmanagers().get(self.election().get("allocation_id")))

    def wait_for_standby(self):
        """Waits until both JobManagers take part in the election."""

        def ready():
            logs = [self.slotkeeper.log_of(held) for held in self.jobmanagers().values()]
            return len(logs) == 2 and all("Starting resource manager service" in log for log in logs)

        wait_for("a standby JobManager", ready)

    def key(self):
        return self.slotkeeper.api(f"/v1/elections/flink.{self.name}.inbox/records/tls-key")["value"]

    def web_ui(self):
        """The leader's address, and an opener that it accepts."""
        record = self.records("leader.rest").get("leader.rest")
        if record is None:
            raise ConnectionError("no leader has published its address")

        address = record["value"].split()[1]
        if address.startswith("http://"):
            return address, PLAIN_OPENER
        return address, make_opener(urllib.request.HTTPSHandler(context=tls_client(self.key())))

    def rest(self, path, method="GET", body=None):
        address, opener = self.web_ui()
        return http(address + path, method, body, timeout=3 if method == "GET" else 30, opener=opener)

    def text_of(self, path):
        """The body of the web UI's answer, also if that is an error."""
        address, opener = self.web_ui()
        try:
            with opener.open(address + path, timeout=30) as answer:
                return answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.read().decode()


class Standalone:
    """Two JobManagers and a TaskManager that the test starts itself, with the given HA options."""

    def __init__(self, sandbox, flink, name, options):
        self.sandbox, self.flink, self.name = sandbox, flink, name
        self.ports = free_ports(2)
        self.options = {
            **FLINK_OPTIONS,
            **dict.fromkeys(["jobmanager.bind-host", "jobmanager.rpc.address", "rest.bind-address"], "127.0.0.1"),
            **dict.fromkeys(["rest.address", "taskmanager.bind-host", "taskmanager.host"], "127.0.0.1"),
            "jobmanager.rpc.port": "0",
            "io.tmp.dirs": sandbox.folder,
            "high-availability.cluster-id": name,
            "high-availability.storageDir": f"file://{sandbox.folder}/storage",
            "execution.checkpointing.dir": f"file://{sandbox.folder}/storage/checkpoints",
            **options,
        }
        self.starts = collections.Counter()
        for index in range(2):
            self.start_jobmanager(index)
        self.start_taskmanager()

    def _start(self, process, main_class, options):
        self.starts[process] += 1
        logging = [f"-Dlog.file={self.log_file(process)}", f"-Dlog4j.configurationFile={self.flink.home}/conf/log4j.properties"]
        java = self.flink.java(f"org.apache.flink.runtime.{main_class}", "-Xmx320m", *logging)
        arguments = ["--configDir", self.flink.home / "conf", *dashed({**self.options, **options})]
        self.launch(f"{self.name}-{process}", [*java, *arguments])

    def launch(self, name, command):
        self.sandbox.start(name, command)

    def log_file(self, process):
        return self.sandbox.folder / f"{self.name}-{process}-{self.starts[process]}.flink.log"

    def start_jobmanager(self, index):
        self._start(f"jobmanager-{index}", "entrypoint.StandaloneSessionClusterEntrypoint", {"rest.bind-port": self.ports[index]})

    def start_taskmanager(self):
        # Flink's scripts would compute these parts from the process size.
        sizes = {"task.heap.size": "128m", "task.off-heap.size": "0m", "network.min": "64m", "network.max": "64m"}
        sizes |= {"framework.heap.size": "128m", "framework.off-heap.size": "128m", "jvm-metaspace.size": "256m"}
        sizes |= {"jvm-overhead.min": "192m", "jvm-overhead.max": "192m"}
        options = {f"taskmanager.memory.{key}": size for key, size in sizes.items()}
        options |= {"taskmanager.cpu.cores": 2, "taskmanager.numberOfTaskSlots": 2}
        self._start("taskmanager", "taskexecutor.TaskManagerRunner", options)

    def process(self, name):
        return self.sandbox.processes[f"{self.name}-{name}"]

    def _logs(self):
        return [self.log_file(f"jobmanager-{index}").read_text() for index in range(2)]

    def wait_for_standby(self):
        wait_for("both JobManagers", lambda: all("Starting resource manager service" in log for log in self._logs()))

    def leader(self):
        """The index of the JobManager that became the leader last. A line of the log starts with its time."""

        def latest():
            lines = [(line, index) for index, log in enumerate(self._logs()) for line in log.splitlines()]
            return max((entry for entry in lines if "was granted leadership" in entry[0]), default=None)

        return wait_for("a leading JobManager", latest)[1]

    def address(self):
        return f"127.0.0.1:{self.ports[self.leader()]}"

    def rest(self, path):
        return http(f"http://{self.address()}{path}", timeout=3)

    def stop(self):
        for process in self.starts:
            self.sandbox.kill(f"{self.name}-{process}")


class FlinkJob:
    """The only job of a cluster."""

    def __init__(self, cluster):
        self.cluster = cluster

    @functools.cached_property
    def id(self):
        return wait_for("the job", lambda: self.cluster.rest("/jobs")["jobs"])[0]["id"]

    def forget_id(self) -> None:
        """An application that starts from a path gets a new job id."""
        vars(self).pop("id", None)

    def details(self):
        return wait_for("the job's details", lambda: self.cluster.rest(f"/jobs/{self.id}"))

    def wait_for_checkpoint(self):
        """Waits for a checkpoint that starts after this call, which shows that all tasks run. Returns the statistics."""
        now_ms = time.time() * 1000

        def completed():
            statistics = self.cluster.rest(f"/jobs/{self.id}/checkpoints")
            latest = statistics["latest"]["completed"]
            return statistics if latest and latest["trigger_timestamp"] > now_ms else None

        return wait_for("a new checkpoint", completed)

    def wait_for_parallelism(self, parallelism):
        def reached():
            details = self.details()
            return details["state"] == "RUNNING" and max(task["parallelism"] for task in details["vertices"]) == parallelism

        wait_for(f"parallelism {parallelism}", reached)
        self.wait_for_checkpoint()


class RunningSums(FlinkJob):
    """One run of `java/RunningSums.java`."""

    # More than the job handles in half an hour, before `finish` lets it hurry.
    COUNT = 200_000
    KEYS = 16

    def __init__(self, cluster, folder):
        super().__init__(cluster)
        self.folder = folder
        self.arguments = [folder, self.COUNT]
        folder.mkdir()

    def submit(self, flink, *client_options, parallelism=2):
        flink.run("--detached", *client_options, "-p", parallelism, "-c", "RunningSums", flink.jobs, *self.arguments)

    def hurry(self):
        (self.folder / "hurry").touch()

    def finish(self):
        """Lets the job run to its end, and checks its result."""
        self.hurry()
        wait_for("the job to finish", lambda: self.details()["state"] == "FINISHED")
        self.check_result()

    def check_result(self):
        sums, expected = [0] * self.KEYS, collections.Counter()
        for number in range(self.COUNT):
            key = number % self.KEYS
            sums[key] += number
            expected[f"{key} {sums[key]}"] += 1
        # The names of files that are not committed start with a dot.
        files = self.folder.glob("output/*/part-*")
        found = collections.Counter(line for file in files for line in file.read_text().splitlines())
        if found != expected:
            missing, surplus = expected - found, found - expected
            raise AssertionError(f"wrong result: {sum(missing.values())} lines are missing, {sum(surplus.values())} are surplus")
