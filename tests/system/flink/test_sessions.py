"""Tests the plug-in in clusters that `flink up` or Flink's own scripts start."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

from harness import PATIENCE_SECONDS, Security, http, wait_for

from .clusters import (
    ADAPTIVE,
    HA_FACTORY,
    LEASE,
    SMALL_PROCESSES,
    Launched,
    RunningSums,
    Standalone,
    dashed,
    patient_fleet,
    start_flink_dev,
    step,
)


def test_a_job_gives_the_exact_result_after_every_kind_of_failure(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=2)
    cluster = Launched(fleet, "session")
    options = {**LEASE, "resourcemanager.taskmanager-timeout": "10s", "heartbeat.interval": "20min", "heartbeat.timeout": "1h"}
    started = cluster.up("--jobmanagers", 2, "--storage-dir", sandbox.folder / "storage", options=options)
    assert len({held["task_manager_id"] for held in cluster.jobmanagers().values()}) == 2
    assert not cluster.taskmanagers()
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-t", "remote", *dashed(started["client_configuration"]))
    job.wait_for_checkpoint()
    assert len(cluster.taskmanagers()) == 2

    kill_slotkeepers_leader(fleet, cluster, job)
    kill_a_taskmanager(fleet, cluster, job)
    kill_the_leading_jobmanager(fleet, cluster, job)
    pause_the_leading_jobmanager(fleet, cluster, job)

    step("the result is exact, and idle TaskManagers and the job's records go")
    job.finish()
    wait_for("the idle TaskManagers to go", lambda: not cluster.taskmanagers())
    wait_for("the job's records to go", lambda: not any(job.id in key for key in cluster.records()))
    fleet.cli("flink", "down", "session")
    assert not cluster.jobmanagers() and cluster.listed() is None


def kill_slotkeepers_leader(fleet, cluster, job):
    step("kill -9 of Slotkeeper's leader restarts no task")

    def identity():
        return cluster.election()["term"], set(cluster.taskmanagers()), [task["start-time"] for task in job.details()["vertices"]]

    before, leader = identity(), fleet.leader()
    fleet.sandbox.kill(f"server-{leader}")
    statistics = job.wait_for_checkpoint()
    assert identity() == before and statistics["counts"]["restored"] == 0
    fleet.start_server(leader)


def kill_a_taskmanager(fleet, cluster, job):
    step("kill -9 of a TaskManager reaches Flink without its own heartbeats")
    victim_id, victim = next(iter(cluster.taskmanagers().items()))
    # The plug-in puts the state one folder deeper if the path of the scratch directory is short.
    scratch = fleet.log_file(victim).parents[1] / "scratch"
    (local_state,) = [*scratch.glob("tm_*"), *scratch.glob("state_*/tm_*")]
    os.kill(fleet.pid_of(victim), signal.SIGKILL)
    report = re.compile(f"Worker {victim_id}.* is terminated.*signal 9 ended the process")
    wait_for("Flink to log the exit", lambda: report.search(fleet.log_of(cluster.leader())))
    assert job.wait_for_checkpoint()["counts"]["restored"] >= 1
    assert victim_id not in cluster.taskmanagers()
    wait_for("its local state to go", lambda: not local_state.exists())
    assert fleet.log_of(victim)


def kill_the_leading_jobmanager(fleet, cluster, job):
    step("kill -9 of the leading JobManager keeps the TaskManagers")
    cluster.wait_for_standby()
    old, workers = cluster.leader(), set(cluster.taskmanagers())
    checkpoint = job.wait_for_checkpoint()["latest"]["completed"]["id"]
    os.kill(fleet.pid_of(old), signal.SIGKILL)
    wait_for("the allocation to end", lambda: old["allocation_id"] not in cluster.jobmanagers())
    assert job.wait_for_checkpoint()["latest"]["restored"]["id"] >= checkpoint
    assert workers <= set(cluster.taskmanagers())


def pause_the_leading_jobmanager(fleet, cluster, job):
    step("a JobManager that was paused past its lease writes nothing")
    cluster.wait_for_standby()
    old, election = cluster.leader(), f"/v1/elections/flink.{cluster.name}"
    pids = {key: fleet.pid_of(held) for key, held in cluster.jobmanagers().items()}
    for pid in pids.values():
        os.kill(pid, signal.SIGSTOP)
    # The test takes the lease itself, so that any change of the records would be the old leader's.
    wait_for(
        "the lease", lambda: fleet.api(f"{election}/campaign", "POST", {"candidate": "test", "lease": "1h"})["leader"] == "test"
    )
    before = cluster.records(), set(cluster.taskmanagers())
    for pid in pids.values():
        os.kill(pid, signal.SIGCONT)
    wait_for("the old leader to stop the job", lambda: "SUSPENDED" in fleet.log_of(old))
    assert (cluster.records(), set(cluster.taskmanagers())) == before
    fleet.api(f"{election}/resign", "POST", {"term": cluster.election()["term"]})
    assert job.wait_for_checkpoint()["counts"]["restored"] >= 1


def test_two_clusters_share_a_fleet_and_one_waits_for_the_workers_of_the_other(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=1)
    # Room for both JobManagers and one TaskManager.
    fleet.api("/v1/queues/team", "PUT", {"maximum": {"slots": 3}})
    first, second = Launched(fleet, "first"), Launched(fleet, "second")
    jobs = {cluster: RunningSums(cluster, sandbox.folder / cluster.name) for cluster in (first, second)}

    def up(cluster):
        application = ["--jar", flink.jobs, "--class", "RunningSums", "--", *jobs[cluster].arguments]
        options = {**LEASE, "slotkeeper.taskmanager.lease": "15s"}
        cluster.up("--queue", "team", "--storage-dir", sandbox.folder / "storage", *application, options=options)

    up(first)
    checkpoint = jobs[first].wait_for_checkpoint()["latest"]["completed"]["id"]
    priorities = [fleet.api(f"/v1/jobs/flink.first.{kind}")["priority"] for kind in ("jobmanagers", "taskmanagers")]
    assert priorities == [1, 0]

    step("the second cluster waits for a TaskManager, past the end of one request")
    up(second)
    wait_for("the request to be repeated", lambda: "Still waiting for a TaskManager" in fleet.log_of(second.leader()))
    assert [cluster.listed()["taskmanagers"] for cluster in (first, second)] == [1, 0]
    assert [job["state"] for job in second.listed()["jobs"]] == ["waiting"]

    step("the TaskManagers of a cluster that is gone are released")
    fleet.cli("jobs", "delete", "flink.first.jobmanagers")
    wait_for("the lease to end", lambda: not first.taskmanagers())
    assert first.listed()["state"] == "stopped"

    step("an application cluster ends with its application")
    jobs[second].hurry()
    wait_for("the second cluster to end", lambda: second.listed()["result"] == "SUCCEEDED" and not second.jobmanagers())
    assert not second.taskmanagers()
    jobs[second].check_result()

    step("a stopped cluster resumes its job")
    up(first)
    assert jobs[first].wait_for_checkpoint()["latest"]["restored"]["id"] >= checkpoint
    jobs[first].hurry()
    wait_for("the first cluster to end", lambda: first.listed()["result"] == "SUCCEEDED")
    jobs[first].check_result()


def test_a_cluster_that_borrowed_gives_a_taskmanager_back_and_its_job_goes_on(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=0)
    # Room for the JobManager and two TaskManagers, of which the second is borrowed.
    fleet.start_agent("agent", ["--slots", 3, "--total-profile", "cpu=3,heap=3GiB"])
    fleet.api("/v1/queues/streams", "PUT", {"guaranteed": {"slots": 2}})
    fleet.api("/v1/queues/batch", "PUT", {"guaranteed": {"slots": 1}})
    fleet.api("/v1/settings", "PATCH", {"preemption": "on", "preemption_grace": "5s"})
    cluster = Launched(fleet, "borrower")
    job = RunningSums(cluster, sandbox.folder / "job")
    application = ["--jar", flink.jobs, "--class", "RunningSums", "--", *job.arguments]
    options = {**LEASE, **ADAPTIVE, "parallelism.default": 2}
    cluster.up("--queue", "streams", "--storage-dir", sandbox.folder / "storage", *application, options=options)
    job.wait_for_parallelism(2)
    jobmanagers, workers = set(cluster.jobmanagers()), set(cluster.taskmanagers())

    step("a job of a queue below its guarantee takes one TaskManager, after notice")
    fleet.api("/v1/jobs/report", "PUT", {"queue": "batch"})
    fleet.api(
        "/v1/jobs/report/requirements", "PUT", {"version": 1, "requirements": [{"name": "workers", "min": 1, "desired": 1}]}
    )
    (victim,) = wait_for("the notice", lambda: [key for key, held in cluster.taskmanagers().items() if "revoke_at" in held])
    wait_for("the other job's slot", lambda: fleet.allocations("report"))
    assert fleet.api(f"/v1/allocations/{victim}")["cause"] == "preempted"
    job.wait_for_parallelism(1)
    assert f"{victim} ended on agent: preempted" in fleet.log_of(cluster.leader())
    assert (set(cluster.jobmanagers()), set(cluster.taskmanagers())) == (jobmanagers, workers - {victim})

    step("the job grows again when the slot is free, and its result is exact")
    fleet.cli("jobs", "delete", "report")
    job.wait_for_parallelism(2)
    job.hurry()
    wait_for("the cluster to end", lambda: cluster.listed()["result"] == "SUCCEEDED")
    job.check_result()


def test_a_tenant_runs_a_job_with_tls_and_its_token_appears_nowhere(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=0, security=Security.FILES)
    # Work with a named user follows the CA's file only if all users can read that file.
    sandbox.folder.chmod(0o755)
    fleet.api("/v1/queues/team", "PUT", {})
    token_file, flink_token = fleet.create_token("team", "--role", "tenant", "--queue", "team"), fleet.secrets / "flink.token"
    flink_token.write_text("x" * 40)
    fleet.start_agent("agent", ["--slots", 4, "--total-profile", "cpu=8,heap=8GiB", "--flink-token-file", flink_token])
    tenant = fleet.caller_with(token_file)
    cluster = Launched(tenant, "secure")
    arguments = ["--queue", "team", "--flink-version", flink.version, "--storage-dir", sandbox.folder / "storage"]

    step("a JobManager with a wrong token says so")
    failed = tenant.run(*cluster.up_arguments(*arguments, options=LEASE))
    assert failed.returncode == 1 and "needs a valid token" in failed.stderr, failed.stderr

    step("the launched processes use the agent's variables, and the client uses the options")
    flink_token.write_text(token_file.read_text())
    started = cluster.up(*arguments, options={**LEASE, "heartbeat.interval": "20min", "heartbeat.timeout": "1h"})
    client = {**started["client_configuration"], "slotkeeper.token-file": token_file, "slotkeeper.tls-ca": fleet.ca}
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-t", "remote", *dashed(client), parallelism=1)
    job.wait_for_checkpoint()

    step("a new CA needs no restart")
    processes = sandbox.launched()
    fleet.renew_ca()
    tenant.use_credentials(fleet.ca, token_file)
    assert job.wait_for_checkpoint()["counts"]["restored"] == 0 and sandbox.launched() == processes

    step("a new token needs no restart")
    term, second = cluster.election()["term"], fleet.create_token("second", "--role", "tenant", "--queue", "team")
    tokens = [file.read_text().strip() for file in (token_file, second)]
    second.replace(flink_token)
    tenant.use_credentials(fleet.ca, flink_token)
    job.wait_for_checkpoint()
    (old,) = (token for token in fleet.api("/v1/tokens")["items"] if token["name"] == "team")
    fleet.api(f"/v1/tokens/{old['token_id']}", "DELETE")
    kill_a_taskmanager(fleet, cluster, job)
    job.finish()
    assert cluster.election()["term"] == term

    step("no token is in Flink's configuration, an allocation, a record, a command line or a file")
    held = [*cluster.jobmanagers().values(), *cluster.taskmanagers().values()]
    shown = json.dumps([cluster.rest("/jobmanager/config"), held, cluster.records()]).encode()
    shown += Path(f"/proc/{fleet.pid_of(cluster.leader())}/cmdline").read_bytes()
    tenant.cli("flink", "down", "secure")
    for name in reversed(sandbox.processes):
        sandbox.stop(name)
    files = [file for top in (sandbox.folder, flink.home / "log") for file in top.rglob("*") if file.is_file()]
    assert any(file.name == "flink.log" for file in files)
    places = {"what the API shows": shown, **{file: file.read_bytes() for file in files if file.parent != fleet.secrets}}
    assert [place for place, content in places.items() if any(token.encode() in content for token in tokens)] == []


def test_a_standalone_cluster_needs_only_the_ha_services(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=0)
    options = {"high-availability.type": HA_FACTORY, "slotkeeper.servers": ",".join(fleet.servers), **LEASE}
    cluster = Standalone(sandbox, flink, "alone", options)
    cluster.wait_for_standby()
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-m", cluster.address())
    checkpoint = job.wait_for_checkpoint()["latest"]["completed"]["id"]
    assert [(listed["mode"], listed["state"]) for listed in fleet.cli("flink", "list")] == [("standalone", "running")]
    assert "runs standalone" in fleet.run("flink", "down", "alone").stderr
    sandbox.kill(f"alone-jobmanager-{cluster.leader()}")
    assert job.wait_for_checkpoint()["latest"]["restored"]["id"] >= checkpoint
    job.finish()


def test_the_stores_of_a_deposed_leader_change_no_record_and_no_file(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=0)
    # The client has to move on from the first server.
    sandbox.kill("server-0")
    servers = ",".join(fleet.servers)
    subprocess.run(
        [*flink.java("io.slotkeeper.flink.ha.FencingCheck"), servers, sandbox.folder], check=True, timeout=PATIENCE_SECONDS
    )


def test_a_pool_grows_from_zero_for_a_job_and_returns_to_zero(sandbox, flink):
    dev = start_flink_dev(sandbox, flink, "--task-managers", 0)
    size = ["--total-profile", "cpu=2,heap=2GiB", "--flink-version", flink.version]
    dev.cli("pools", "put", "flink", "--provider", "local", "--max", 3, "--idle-timeout", "2s", *size)
    assert dev.cli("pools", "workers") == []
    cluster = Launched(dev, "demo")
    started = cluster.up(options={**LEASE, "resourcemanager.taskmanager-timeout": "5s"})
    assert len(dev.cli("pools", "workers")) == 1

    step("a job starts another worker")
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-t", "remote", *dashed(started["client_configuration"]))
    job.wait_for_checkpoint()
    assert len(dev.cli("pools", "workers")) == 2

    step("without the job only the JobManager's worker stays, and without the cluster none")
    http(cluster.records("leader.rest")["leader.rest"]["value"].split()[1] + f"/jobs/{job.id}?mode=cancel", "PATCH")
    wait_for("one worker", lambda: len(dev.cli("pools", "workers")) == 1)
    dev.cli("flink", "down", "demo")
    wait_for("no worker", lambda: dev.cli("pools", "workers") == [])


def test_a_session_cluster_without_a_restart_strategy_gives_a_submitted_job_the_default(sandbox, flink):
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    cluster = Launched(fleet, "session", base_options=SMALL_PROCESSES)
    started = cluster.up("--storage-dir", sandbox.folder / "storage", options=LEASE)
    client = ["-t", "remote", *dashed(started["client_configuration"])]

    def strategies():
        return re.findall(r"Using restart back off time strategy (.*) for ", fleet.log_of(cluster.leader()))

    step("a job with checkpoints")
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, *client, parallelism=1)
    job.finish()
    assert "(initialBackoffMS=50," in strategies()[0], strategies()

    step("a job without checkpoints")
    flink.run("--detached", *client, "-c", "Straggler", flink.jobs)
    assert wait_for("its strategy", lambda: strategies()[1:]) == ["NoRestartBackoffTimeStrategy"]


def test_the_examples_run_on_dev(sandbox, flink):
    dev = start_flink_dev(sandbox, flink)

    step("a JobManager that cannot start is reported with its cause")
    failed = dev.run("flink", "up", "small", "--taskmanager-memory", "100m")
    assert failed.returncode == 1 and "memory" in failed.stderr and dev.cli("flink", "list") == [], failed.stderr

    cluster = Launched(dev, "demo", base_options=SMALL_PROCESSES)
    printed = dev.run(*cluster.up_arguments(options=LEASE)).stdout
    assert "is up already" in dev.run("flink", "up", "demo").stderr
    address, examples = re.search(r"flink run -d -m (\S+)", printed)[1], flink.build("examples/flink")
    for example in ["LogAnalysis", "FraudAlerts", "SensorAggregation"]:
        step(example)
        flink.run("-m", address, "-c", example, examples, 2000)
    output = "".join(file.read_text() for file in (sandbox.folder / "dev").glob("**/stdout*"))
    assert sum(int(count) for count in re.findall(r"(?m)^/\w*: (\d+) requests", output)) == 2000
    alerts = re.findall(r"account \d+ paid (\d+) cents; its average is (\d+)", output)
    assert alerts and all(int(cents) > 10 * int(average) for cents, average in alerts)
    assert len(re.findall(r"sensor \d until second 10: min", output)) == 8
