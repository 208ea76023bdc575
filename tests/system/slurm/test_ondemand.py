"""Replays the calls of Open OnDemand's Slurm adapter (ood_core 0.31.1), and reads the answers by its rules.

Its list of accounts is left out, which needs `sacctmgr`.
"""

import re
import shlex
from datetime import datetime

import pytest

from .lab import until

UNIT, RECORD = "\x1f", "\x1e"
JOB_FIELDS = """Account JobID BatchHost MinCpus NumCPUs MinTmpDisk NumNodes EndTime Dependency Feature ArrayJobID GroupName
    GroupID OverSubscribe Sockets JobArrayID Cores Name Threads Comment ArrayTaskID TimeLimit TimeLeft MinMemory TimeUsed
    ReqNodes NodeList Command Contiguous QOS Partition PriorityLong Reason StartTime StateCompact State UserName UserID
    Reservation SubmitTime WCKey Licenses ExcNodes CoreSpec Nice SchedNodes SCT WorkDir tres-alloc tres-per-node"""
HISTORY_FIELDS = (
    "User,Group,JobId,JobName,Elapsed,ReqMem,AllocCPUS,ReqCPUS,Timelimit,State,TotalCPU,MaxRSS,Partition,Submit,Start,End,ReqTRES"
)


def call(cluster, *words):
    """Unlike `Cluster.output`, this keeps the separators, which Python takes for white space."""
    ended = cluster.run(shlex.join(words))
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def records(text, names, end=""):
    rows = [line.removesuffix(end).split(UNIT) for line in text.split("\n") if line]
    assert all(len(row) == len(names) for row in rows), rows
    return [dict(zip(names, row, strict=True)) for row in rows]


def squeue(*filters, fields=JOB_FIELDS):
    return ["squeue", "--all", "--states=all", "--noconvert", "-O", "".join(f"{f}:{UNIT}," for f in fields.split()), *filters]


def jobs(cluster, *filters, fields=JOB_FIELDS):
    _header, rows = call(cluster, *squeue(*filters, fields=fields)).split(f"{UNIT}\n", 1)
    return records(rows, fields.split(), end=UNIT)


def state(cluster, job):
    found = jobs(cluster, "-j", job, fields="JobID JobArrayID StateCompact")
    return next((row["StateCompact"] for row in found if job in (row["JobID"], row["JobArrayID"])), None)


def gpus(text):
    return sum(int(count) for count in re.findall(r"gpu[^,]*?[:=](\d+)(?=[(,]|$)", text))


def assert_has(record, **expected):
    assert {name: record[name] for name in expected} == expected


@pytest.fixture
def submit(cluster):
    folder, submitted = cluster.new_folder(), []

    def submit(options):
        usual = f"-D {folder} -J sys/dashboard/desktop -o {folder}/output.log -p main -A physics -t 01:00:00 --export NONE"
        answer = cluster.output(rf"printf '#!/bin/bash\nexec sleep 600\n' | sbatch {usual} {options} --parsable")
        submitted.append(answer.split(";")[0])
        return submitted[-1]

    until("earlier jobs have ended", lambda: not cluster.output("squeue -h"))
    yield submit
    cluster.run(shlex.join(["scancel", *submitted]))


def test_a_job_from_its_submission_to_its_history(cluster, submit):
    job = submit("-H --no-requeue --mail-type NONE --gpus-per-node 1 -n 2 -N 1 --mem 2G")
    call(cluster, "scontrol", "hold", job)
    [held] = jobs(cluster, "-j", job)
    assert_has(held, JobID=job, StateCompact="PD", NodeList="", SchedNodes="(null)", NumNodes="1", TimeUsed="0:00")

    call(cluster, "scontrol", "release", job)
    until("it runs", lambda: state(cluster, job) == "R")
    for filters in [[], ["-u", "alice"], ["-j", job]]:
        [running] = [row for row in jobs(cluster, *filters) if row["JobID"] == job]
        assert_has(running, Name="sys/dashboard/desktop", UserName="alice", NumCPUs="2", Partition="main", TimeLimit="1:00:00")
        assert running["NodeList"] in cluster.lab.nodes
        assert datetime.fromisoformat(running["SubmitTime"]) <= datetime.fromisoformat(running["StartTime"])
        assert {"mem=2G", "mem=2048M"} & set(running["tres-alloc"].split(","))
        assert gpus(running["tres-per-node"]) == 1

    def history(wanted):
        options = ["-P", "--delimiter", UNIT, "-n", "--units", "G", "--allocations", "-o", HISTORY_FIELDS, "-j", job]
        found = records(call(cluster, "sacct", *options), HISTORY_FIELDS.split(","))
        return [row for row in found if row["State"].split()[0] == wanted]

    until("the history has its start", lambda: history("RUNNING"))
    call(cluster, "scancel", job)
    until("it has ended", lambda: state(cluster, job) in ("CA", None))
    [past] = until("the history has its end", lambda: history("CANCELLED"))
    assert_has(past, JobId=job, User="alice", AllocCPUS="2", ReqMem="2G", Timelimit="01:00:00", Partition="main")
    assert datetime.fromisoformat(past["Submit"]) <= datetime.fromisoformat(past["Start"])


def test_an_array_is_found_by_its_own_id_and_by_those_of_its_tasks(cluster, submit):
    job = submit("-H -a 1-2")
    assert state(cluster, job) == "PD"
    call(cluster, "scontrol", "release", job)
    until("both tasks run", lambda: state(cluster, f"{job}_1") == state(cluster, f"{job}_2") == "R")
    # Without a row that has the array's id, the adapter reports that the array has completed.
    assert state(cluster, job) == "R"


@pytest.mark.parametrize("words", [squeue("-j"), ["scontrol", "hold"], ["scontrol", "release"], ["scancel"]])
def test_a_forgotten_job_is_no_error_of_the_cluster(cluster, words):
    ended = cluster.run(shlex.join([*words, "999999"]))
    assert ended.returncode == 0 or "Invalid job id specified" in ended.stderr, ended


def test_the_queues(cluster):
    lines = [line.split() for line in call(cluster, "scontrol", "show", "part", "-o").splitlines()]
    assert [word for words in lines for word in words if not re.fullmatch(r"\w+=.+", word)] == []
    [main] = [dict(word.split("=", 1) for word in words) for words in lines if "PartitionName=main" in words]
    assert main.get("AllowAccounts", "ALL") == main.get("AllowQos", "ALL") == "ALL"
    assert main.get("TRES", "(null)") == "(null)" or all(pair.count("=") == 1 for pair in main["TRES"].split(","))


def test_the_nodes(cluster):
    answer = call(cluster, "sinfo", "-ho", f"{RECORD}%c{UNIT}%n{UNIT}%f")
    rows = [record.strip(" \n").split(UNIT) for record in answer.split(RECORD) if record]
    assert {name: int(cpus) for cpus, name, _ in rows} == {name: node.cpus for name, node in cluster.lab.nodes.items()}


def test_the_load_of_the_cluster(cluster, submit):
    job = submit("--gpus-per-node 1 -n 2 -N 1")
    until("it runs", lambda: state(cluster, job) == "R")
    nodes = cluster.lab.nodes.values()
    cpus = sum(node.cpus for node in nodes)
    counts = [int(count) for count in call(cluster, "sinfo", "-aho %F/%C").split("/")[:8]]
    assert counts == [1, len(nodes) - 1, 0, len(nodes), 2, cpus - 2, 0, cpus]
    answer = call(cluster, "sinfo", "-ahNO", "nodehost:100,gres:512,gresused:512,statelong")
    rows = [line.split() for line in set(answer.splitlines())]
    assert sum(gpus(row[1]) for row in rows) == sum(node.gpus for node in nodes)
    assert sum(gpus(row[2]) for row in rows) == 1
