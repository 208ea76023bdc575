"""The replicated store on the guide's cluster: servers that share no disk, with TLS, a person's token and a work user."""

import contextlib
import hashlib
import os
import shutil
import signal
import subprocess

import pytest
from harness import PROGRAM, Fleet, Security, Slotkeeper, free_addresses, wait_for

from .test_history import alarms, move_to_store, pack


class Site:
    def __init__(self, sandbox, **options):
        self.sandbox, self.folder = sandbox, sandbox.folder
        self.fleet = Fleet(sandbox, **options)
        self.fleet.api("/v1/queues/team", "PUT", {})
        self.user = self.fleet.add_person("alice", "team") if self.fleet.security is Security.INVITATIONS else self.fleet
        self.results = {}

    def submit(self, job, size=3_000_000):
        project = self.folder / f"project-{job}"
        project.mkdir(exist_ok=True)
        (project / "data").write_bytes(os.urandom(size))
        return self.user.run(
            "submit", job, "--dir", project, "--require-result", "out", "--", "sh", "-c", "cp data out; echo done"
        )

    def run(self, job):
        """Afterwards, only the store has the result."""
        self.fleet.start_agent(f"worker-{job}")
        submitted = self.submit(job)
        assert submitted.returncode == 0, submitted.stderr
        self.user.output("wait", "job", job)
        self.sandbox.stop(f"worker-{job}")
        self.results[job] = (self.folder / f"project-{job}/data").read_bytes()

    def check(self, client=None):
        client = client or self.user
        for job, content in self.results.items():
            (self.folder / "out").unlink(missing_ok=True)
            client.output("cp", f"{job}:out", self.folder / "out")
            assert (self.folder / "out").read_bytes() == content and "done" in client.output("logs", job)

    def copy(self, index):
        return self.folder / f"server-{index}/store"

    def states(self):
        return [copy["state"] for copy in self.fleet.api("/v1/store").get("copies", [])]

    def wait_until_equal(self, indexes=(0, 1, 2)):
        wait_for(
            "equal copies", lambda: all(objects(self.copy(index)) == objects(self.copy(indexes[0])) for index in indexes), 90
        )
        wait_for("complete copies", lambda: set(self.states()) == {"complete"}, 60)

    def node_id(self, index):
        return next(
            one["node_id"] for one in self.fleet.api("/v1/cluster")["members"] if one["api_addr"] == self.fleet.servers[index]
        )

    def has_three_voters_without(self, node_id):
        """Reads the members once, because a replacement has only two voters for a moment."""
        voters = [one["node_id"] for one in self.fleet.api("/v1/cluster")["members"] if one["role"] == "voter"]
        return len(voters) == 3 and node_id not in voters

    def restart_with(self, store):
        for index in range(len(self.fleet.servers)):
            self.sandbox.stop(f"server-{index}")
            self.fleet.start_server(index, *(["--store", store] if store else []))
            wait_for("the server", lambda index=index: self.fleet.ask_server(index, "/readyz"))

    def wait_for_kind(self, kind):
        wait_for(
            f"the store {kind}", lambda: (status := self.fleet.api("/v1/store")).get("kind") == kind and status["available"], 60
        )

    def start_alone(self, *making):
        """Starts the server that `restore` or `recover` makes."""
        api, peer = free_addresses(2)
        name = f"alone-{api}"
        place = ["--data-dir", self.folder / name, "--api-addr", api, "--peer-addr", peer]
        self.report = self.fleet.output(*making, *place)
        self.sandbox.start(name, [self.fleet.program, "server", *place])
        return Slotkeeper([api])


def objects(store):
    files = [path for kind in ("jobs", "queues", "history") for path in (store / kind).rglob("*") if path.is_file()]
    return {str(path.relative_to(store)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def damage(store, pattern):
    for path in store.glob(pattern):
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)


@contextlib.contextmanager
def mounted(folder, *source):
    folder.mkdir(parents=True)
    subprocess.run(["mount", *source, folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def test_replication_grows_from_one_server_and_outlives_all_of_them(sandbox):
    site = Site(sandbox, servers=1)
    fleet = site.fleet
    site.run("alone")
    pack(fleet)
    move_to_store(fleet)
    fleet.add_servers(2)
    fleet.worker_invitation = fleet.invite("worker")
    site.user.output("contexts", "set-servers", ",".join(fleet.servers))

    for index in range(3):
        old = site.node_id(index)
        sandbox.kill(f"server-{index}")
        shutil.rmtree(site.folder / f"server-{index}")
        site.run(f"without-{index}")
        fleet.start_server(index, "--invite-file", fleet.invite("server"), "--replace", old)
        wait_for("the new voter", lambda old=old: site.has_three_voters_without(old), 90)
    site.check()


def test_replication_gives_a_returning_server_new_objects_and_takes_deleted_ones(sandbox):
    site = Site(sandbox)
    site.run("deleted")
    site.wait_until_equal()
    sandbox.kill("server-0")
    site.run("later")
    site.user.output("jobs", "delete", "deleted")
    del site.results["deleted"]
    wait_for("the removal", lambda: not list(site.copy(1).glob("jobs/deleted*")))
    assert "does not answer" in alarms(site.fleet, "store_degraded")
    assert "does not answer" in site.fleet.run("backup", "--with-store", site.folder / "backup").stderr

    site.fleet.restart_server(0)
    wait_for("the removal everywhere", lambda: not list(site.folder.glob("server-*/store/jobs/deleted*")), 60)
    site.wait_until_equal()
    assert not alarms(site.fleet, "store_degraded")

    frozen = sandbox.processes[f"server-{site.fleet.leader()}"]
    frozen.send_signal(signal.SIGSTOP)
    try:
        site.run("beside-a-frozen-leader")
    finally:
        frozen.send_signal(signal.SIGCONT)
    site.wait_until_equal()
    site.check()


def test_replication_repairs_damage_and_names_what_it_cannot(sandbox):
    site = Site(sandbox)
    site.run("job")
    site.wait_until_equal()
    intact = objects(site.copy(0))
    damage(site.copy(site.fleet.leader()), "*/*/*/*")
    site.check()
    site.fleet.output("backup", "--with-store", site.folder / "backup")
    site.wait_until_equal()
    assert objects(site.copy(0)) == intact

    for index in range(3):
        damage(site.copy(index), "jobs/*/chunks/*")
    site.fleet.output("transfer-leadership")
    assert "damaged" in site.user.run("cp", "job:out", site.folder / "broken").stderr
    wait_for("the alarm", lambda: alarms(site.fleet, "store_damaged"), 30)
    assert "jobs/job@" in site.fleet.output("store", "status") and "jobs/job@" not in site.user.output("store", "status")
    refused = site.fleet.run("backup", "--with-store", site.folder / "backup")
    assert refused.returncode == 1 and "backup.incomplete" in refused.stderr

    # The step of the manual.
    subprocess.run(["tar", "-xf", site.folder / "backup", "-C", site.copy(1).parent, "store"], check=True)
    wait_for("the end of the alarm", lambda: not alarms(site.fleet, "store_damaged"), 60)
    site.check()


def test_replication_leaves_the_log_its_room_on_small_disks(sandbox):
    tmpfs = ["tmpfs", "-t", "tmpfs", "-o"]
    with mounted(sandbox.folder / "server-0", *tmpfs, "size=170m"), mounted(sandbox.folder / "server-1", *tmpfs, "size=220m"):
        site = Site(sandbox, server_options=["--free-space-floor", "24MiB"])
        site.fleet.start_agent("worker")
        term = site.fleet.api("/v1/cluster")["term"]
        refused = next(done for number in range(12) if (done := site.submit(f"j{number}", 10_000_000)).returncode)
        assert "limit_reached" in refused.stderr and alarms(site.fleet, "store_full"), refused.stderr
        assert "disk is full" in wait_for("the alarm", lambda: alarms(site.fleet, "store_degraded"), 30)
        assert min(shutil.disk_usage(site.copy(index)).free for index in range(2)) > 48 << 20
        assert site.fleet.api("/v1/cluster")["term"] == term

        for index in range(2):
            subprocess.run(["mount", "-o", "remount,size=600m", site.copy(index).parent], check=True)
        site.user.output("wait", "job", *(job["job_id"] for job in site.user.api("/v1/jobs")["items"]))
        site.wait_until_equal()


def test_replication_gives_no_vote_to_a_server_that_lacks_objects(sandbox):
    site = Site(sandbox, servers=1)
    fleet = site.fleet
    site.run("job")
    with mounted(site.copy(1), "tmpfs", "-t", "tmpfs", "-o", "size=1m"):
        fleet.start_server(fleet.reserve_addresses(), "--invite-file", fleet.invite("server"))
        wait_for("the full disk", lambda: "failed" in site.states(), 30)
        wait_for("the refusal", lambda: "has not copied the store" in fleet.run("members", "promote", site.node_id(1)).stderr, 60)
        assert fleet.voters() == 1

        subprocess.run(["mount", "-o", "remount,size=3g", site.copy(1)], check=True)
        wait_for("the new voter", lambda: fleet.voters() == 2, 90)
        assert objects(site.copy(1)) == objects(site.copy(0))


def test_replication_has_synced_what_it_acknowledges(sandbox):
    """The copy of a mounted image has what a power cut would leave."""
    image, cut = sandbox.folder / "image", sandbox.folder / "cut"
    subprocess.run(["mkfs.ext4", "-q", image, "64M"], check=True, capture_output=True)
    with mounted(sandbox.folder / "server-1/store", image, "-o", "loop,commit=300"):
        site = Site(sandbox, servers=2)
        site.run("job")
        shutil.copy(image, cut)
    with mounted(sandbox.folder / "after", cut, "-o", "loop"):
        assert objects(sandbox.folder / "after") == objects(site.copy(0)) != {}


def test_replication_is_switched_on_and_moves_to_a_folder_and_back(sandbox):
    site = Site(sandbox, server_options=["--store", "off"], servers=2)
    site.fleet.server_options = []
    site.fleet.add_servers(1)
    site.fleet.output("transfer-leadership", "--to", site.node_id(2))
    site.fleet.start_agent("worker")
    assert "store" in site.submit("refused").stderr and not site.fleet.api("/v1/store")["configured"]
    sandbox.stop("worker")

    for store, kind in (("replicated", "replicated"), (site.folder / "shared", "folder"), ("replicated", "replicated")):
        site.restart_with(store)
        site.wait_for_kind(kind)
        site.run(f"job-{len(site.results)}")
        site.check()


def test_replication_moves_only_intact_objects_to_a_folder_that_all_see(sandbox):
    site = Site(sandbox, servers=2)
    site.run("job")
    shutil.copytree(site.copy(0), site.folder / "shared")
    damage(site.folder / "shared", "jobs/*/*/*")
    site.run("broken")
    del site.results["broken"]
    damage(site.folder, "server-*/store/jobs/broken*/chunks/*")

    site.fleet.kill_servers()
    for index in range(2):
        site.fleet.start_server(index, "--store", site.folder / f"unmounted-{index}")
    wait_for("the alarm", lambda: "does not see the new store" in alarms(site.fleet, "store_unavailable"), 30)
    assert site.fleet.api("/v1/store")["kind"] == "replicated"

    site.restart_with(site.folder / "shared")
    site.wait_for_kind("folder")
    wait_for("the count", lambda: site.fleet.api("/v1/store")["used_bytes"] > 0, 30)
    site.check()
    refused = site.user.run("cp", "broken:out", site.folder / "broken")
    assert refused.returncode != 0 and "no longer has" in refused.stderr, refused.stderr


def test_replication_writes_nothing_to_another_store(sandbox):
    site = Site(sandbox, server_options=["--store", sandbox.folder / "shared"], servers=2, security=Security.NONE)
    site.run("job")
    site.fleet.output("backup", site.folder / "backup")

    (site.folder / "unmounted").mkdir()
    site.fleet.server_options = []
    site.restart_with(site.folder / "unmounted")
    assert "is missing" in wait_for("the alarm", lambda: alarms(site.fleet, "store_unavailable"), 30)
    site.fleet.start_agent("worker")
    assert "store_unavailable" in site.submit("refused").stderr and not list((site.folder / "unmounted").iterdir())
    sandbox.stop("worker")

    site.fleet.kill_servers()
    site.check(site.start_alone("restore", site.folder / "backup"))


def test_replication_is_in_a_backup_and_in_a_recovery(sandbox):
    site = Site(sandbox, security=Security.NONE)
    site.run("old")
    pack(site.fleet)
    move_to_store(site.fleet)
    site.fleet.api("/v1/settings", "PATCH", {"history_memory": "1MiB"})
    site.run("new")

    # Larger than any other message between servers.
    large = os.urandom(20 << 20)
    (site.copy(1) / f"history/9999999999_other_{hashlib.sha256(large).hexdigest()}.jsonl.gz").write_bytes(large)
    site.fleet.output("transfer-leadership")
    site.wait_until_equal()
    assert site.fleet.cli("backup", site.folder / "backup")["store_objects"] == len(objects(site.copy(0)))
    with pytest.raises(AssertionError, match="counts only with the replicated store"):
        site.fleet.api("/v1/backup/confirm", "POST", {})
    site.fleet.kill_servers()

    site.check(site.start_alone("restore", site.folder / "backup"))
    damage(site.copy(2), "history/9999999999_*")
    site.check(site.start_alone("recover", "--from", site.folder / "server-2"))
    assert site.report.count("no survivor has an intact copy") == 1 and "history/9999999999_" in site.report


def upgraded(sandbox, earlier, **options):
    """The store, if there is one, has a result and history from 0.5.0."""
    site = Site(sandbox, program=earlier, **options)
    if site.fleet.api("/v1/store")["configured"]:
        site.run("old")
        pack(site.fleet)
        move_to_store(site.fleet)

    site.fleet.restart_all_servers(PROGRAM)
    site.user.program = PROGRAM
    site.check()
    site.fleet.output("finalize-upgrade")
    return site


def test_replication_takes_over_the_store_of_an_upgraded_lone_server(sandbox, release_0_5):
    site = upgraded(sandbox, release_0_5, servers=1)
    site.fleet.add_servers(2)
    sandbox.kill("server-0")
    site.check(site.fleet)


def test_replication_leaves_an_upgraded_cluster_its_folder(sandbox, release_0_5):
    site = upgraded(sandbox, release_0_5, server_options=["--store", sandbox.folder / "shared"])
    site.wait_for_kind("folder")
    site.run("new")
    site.check()


def test_replication_is_off_in_an_upgraded_cluster_until_it_is_named(sandbox, release_0_5):
    site = upgraded(sandbox, release_0_5)
    site.fleet.output("transfer-leadership")
    assert not site.fleet.api("/v1/store")["configured"]
    site.restart_with("replicated")
    site.wait_for_kind("replicated")
    site.run("new")
    site.check()
