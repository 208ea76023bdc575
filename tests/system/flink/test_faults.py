"""Faults that outlast a lease or `--keep-for`, in a random order that CI_SEED fixes. test_sessions.py has the shorter ones."""

import os
import random
import signal

from harness import Security, wait_for

from .clusters import FlinkFleet, Launched, RunningSums, step


def test_a_job_gives_the_exact_result_after_long_faults_in_any_order(sandbox, flink):
    fleet = FlinkFleet(sandbox, flink.home, agents=3, security=Security.NONE, work_user=None)
    cluster = Launched(fleet, "chaos")
    started = cluster.up("--jobmanagers", 2, "--keep-for", "20s", "--storage-dir", sandbox.folder / "storage")
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-m", started["web_ui"].removeprefix("http://"))
    job.wait_for_checkpoint()

    faults = [pause_the_leading_jobmanager, kill_its_agent, pause_the_leading_server, kill_all_servers]
    random.Random(os.environ.get("CI_SEED", "1")).shuffle(faults)
    for fault in faults:
        step(fault.__name__)
        fault(fleet, cluster)
        job.wait_for_checkpoint()

    job.finish()
    fleet.cli("flink", "down", "chaos")
    wait_for("every process to end", lambda: not sandbox.launched() and not fleet.api("/v1/allocations")["items"])


def pause_the_leading_jobmanager(fleet, cluster):
    term, pid = cluster.election()["term"], fleet.pid_of(cluster.leader())
    os.kill(pid, signal.SIGSTOP)
    wait_for("its lease to end", lambda: cluster.election()["term"] != term)
    os.kill(pid, signal.SIGCONT)


def kill_its_agent(fleet, cluster):
    """The agent of the leading JobManager stays away until its processes are given up. They run on beside their replacements."""
    leader = cluster.leader()
    fleet.sandbox.kill(leader["task_manager_id"])
    try:
        wait_for("the allocation to end", lambda: leader["allocation_id"] not in fleet.allocations(leader["job_id"]))
    finally:
        fleet.start_agent(leader["task_manager_id"])


def pause_the_leading_server(fleet, cluster):
    leader = fleet.leader()
    process = fleet.sandbox.processes[f"server-{leader}"]
    process.send_signal(signal.SIGSTOP)
    wait_for("another server to lead", lambda: fleet.leader() != leader)
    process.send_signal(signal.SIGCONT)


def kill_all_servers(fleet, cluster):
    """The servers stay down until the agents have stopped every Flink process, after `--keep-for`."""
    fleet.kill_servers()
    wait_for("the agents to stop Flink", lambda: not fleet.sandbox.launched())
    fleet.start_servers()
