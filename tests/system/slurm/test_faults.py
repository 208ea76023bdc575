"""What real Slurm cannot show: leader changes, dead commands, other users, and refusals."""

import os

import pytest

from .lab import until

COUNT = "touch $SLURM_PROCID; n=0; until [ -e stop ]; do echo $((n += 1)); sleep 0.01; done; echo $n >total-$SLURM_PROCID"


def state(cluster, name):
    return cluster.output(f"sacct -XnP --name {name} -o State")


@pytest.mark.parametrize("line", ["srun -N2 -l sh count >out", "sbatch -QW -N2 -o out --wrap 'srun -l sh count'"])
def test_a_step_loses_and_repeats_no_line_when_leaders_and_an_agent_die(cluster, line):
    folder = cluster.new_folder()
    (folder / "count").write_text(COUNT)
    command = cluster.spawn(line, folder)
    until("both tasks run", lambda: (folder / "0").exists() and (folder / "1").exists())
    cluster.kill_leader()
    cluster.lab.kill("node2")
    cluster.start_agent("node2")
    cluster.kill_leader()
    (folder / "stop").touch()
    assert command.wait(120) == 0, command.stderr.read()
    lines = (folder / "out").read_text().splitlines()
    for rank in "01":
        total = int((folder / f"total-{rank}").read_text())
        assert [line for line in lines if line[0] == rank] == [f"{rank}: {n + 1}" for n in range(total)]


@pytest.mark.parametrize("signal", [2, 9, 15])
def test_the_job_of_a_stopped_srun_ends_and_has_not_completed(cluster, signal):
    folder = cluster.new_folder()
    command = cluster.spawn(f"exec srun -N2 -J stopped-{signal} sh -c 'touch on; exec sleep 600'", folder)
    until("it runs", (folder / "on").exists)
    os.kill(command.pid, signal)
    assert command.wait(60) != 0
    until("the job has failed", lambda: state(cluster, f"stopped-{signal}") == "FAILED")


def test_srun_fails_if_its_job_is_cancelled_although_its_task_exits_with_0(cluster):
    folder = cluster.new_folder()
    command = cluster.spawn("srun -J cancelled sh -c 'trap \"exit 0\" TERM; touch on; sleep 600 & wait'", folder)
    until("it runs", (folder / "on").exists)
    cluster.output("scancel -n cancelled")
    assert command.wait(60) != 0


@pytest.mark.parametrize("command", ["scontrol requeue", "scancel"])
def test_a_command_that_stops_its_own_job_succeeds_although_the_signal_comes_before_the_answer(cluster, command):
    folder = cluster.new_folder()
    slowly = "strace -f -o /dev/null -e inject=recvfrom:delay_enter=300ms"
    script = f'[ -e status ] && exit; trap "touch stopped" TERM; {slowly} {command} $SLURM_JOB_ID; echo $? >status'
    (folder / "job.sh").write_text(f"#!/bin/bash\n{script}\n")
    cluster.run("sbatch -QW job.sh", folder=folder)
    until("the command has ended", lambda: (folder / "status").exists() and (folder / "status").read_text())
    assert (folder / "stopped").exists()
    assert (folder / "status").read_text() == "0\n"


def test_a_job_beyond_its_memory_says_so(cluster):
    assert cluster.run("sbatch -W -J hungry --mem=200M --wrap 'tail /dev/zero'").returncode == 1
    assert state(cluster, "hungry") == "OUT_OF_MEMORY"


def test_a_drained_job_gets_its_signal_and_runs_again_unless_it_may_not(cluster):
    folder = cluster.new_folder()
    script = 'trap "touch saved-$1" USR1; [ -e saved-$1 ] && exit; touch on-$1; while :; do sleep 1; done'
    (folder / "job.sh").write_text(f"#!/bin/bash\n#SBATCH -w node1 --signal=B:USR1\n{script}\n")
    cluster.output("sbatch -J again job.sh a; sbatch -J once --no-requeue job.sh b", folder=folder)
    until("both run", lambda: (folder / "on-a").exists() and (folder / "on-b").exists())
    cluster.admin("task-managers", "drain", "node1", "--deadline", "5s")
    until("both wait", lambda: cluster.output("squeue -h -n again,once -o %t").split() == ["PD", "PD"])
    cluster.admin("task-managers", "uncordon", "node1")
    until("both have ended", lambda: (state(cluster, "again"), state(cluster, "once")) == ("COMPLETED", "FAILED"))


def test_a_teammate_sees_the_job_but_not_its_variables_and_cannot_touch_it(cluster):
    folder = cluster.new_folder()
    job = cluster.output("KEY=hunter2 sbatch --parsable --wrap 'touch on; sleep 600'", folder=folder)
    until("it runs", (folder / "on").exists)
    assert cluster.output(f"squeue -h -j {job} -o %u; squeue -h --me", user="bob") == "alice"
    assert '"SLOTKEEPER_SLURM_VARIABLES": "<hidden>"' in cluster.output(f"slotkeeper requirements get {job} -o json", user="bob")
    for line in [f"scancel {job}", f"scancel -s USR1 {job}", f"scontrol requeue {job}", f"srun --jobid {job} env"]:
        ended = cluster.run(line, user="bob")
        assert ended.returncode == 1 and "belongs to `alice`" in ended.stderr, ended
    cluster.output(f"scancel {job}")


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ("--dependency=aftercorr:1", "aftercorr"),
        ("--dependency=afterok:99999", "99999"),
        ("--array=0-1 -N2", "--array"),
        ("--gres=gpu:h100:1 --gpus-per-task=1", "gpu.type"),
        ("--gpus=3 --gpus-per-node=2", "--gpus-per-node"),
        ("--dependency=afterok:1 --kill-on-invalid-dep=yes", "--kill-on-invalid-dep"),
        ("--nodes=3", "wants 3"),
        ("-C 'a|b'", "--constraint"),
        ("--gres=gpu:a100:1", "gpu.type"),
    ],
)
def test_an_option_that_would_change_the_result_is_refused_by_name_and_leaves_no_job(cluster, options, named):
    ended = cluster.run(f"sbatch -J refused {options} --wrap true")
    assert ended.returncode == 1 and named in ended.stderr and not ended.stdout, ended
    assert not cluster.output("squeue -h -n refused")


def test_harmless_options_get_one_warning_and_only_on_a_terminal(cluster):
    line = "sbatch -Q --qos=high -A physics --wrap true"
    assert not cluster.output(f"{line} 2>&1")
    warning = "sbatch: warning: Slotkeeper ignores --account, --qos"
    assert cluster.output(f"script -qec '{line}' /dev/null") == warning


@pytest.mark.parametrize(("step", "remedy"), [("--mpi=pmi2 true", "mpirun"), ("--multi-prog ranks", "SLURM_PROCID")])
def test_a_step_that_cannot_run_is_announced_and_fails_its_job(cluster, step, remedy):
    ended = cluster.run(f"sbatch -W --parsable -n2 --wrap 'srun {step}; date'")
    assert ended.returncode == 1 and remedy in ended.stderr, ended
    shown = cluster.output(f"scontrol show job {ended.stdout}")
    assert "JobState=FAILED" in shown and remedy in shown


def test_bash_finds_srun_after_a_script_has_replaced_its_path(cluster):
    script = r"#!/bin/bash\nPATH=/missing; srun /bin/echo found"
    assert cluster.output(f"printf '{script}' | sbatch -QW -o out; cat out") == "found"


def test_a_script_and_each_task_may_use_their_own_cpus(cluster):
    script = "nproc; srun -n1 -c4 nproc; srun -n2 nproc; srun -n1 --exact nproc; sbatch -QW -c2 -o child --wrap nproc"
    assert cluster.output(f"sbatch -QW -N1 -n6 -o out --wrap '{script}'; cat out child").split() == list("643312")


def test_steps_are_recorded_within_a_bound_and_across_a_change_of_the_leader(cluster):
    folder = cluster.new_folder()
    script = "srun false; for n in $(seq 110); do srun true; done; touch on; sleep 600"
    job = cluster.output(f"sbatch --parsable --wrap '{script}'", folder=folder)
    until("the steps have run", (folder / "on").exists)
    cluster.kill_leader()
    cluster.output(f"scancel {job}")
    until("its record has arrived", lambda: cluster.output(f"sacct -XnP -j {job} -o DerivedExitCode") == "1:0")

    ended = cluster.run(f"sacct -nP -j {job} -o State")
    steps = ended.stdout.split()[2:]
    assert steps[0] == "FAILED" and f"{111 - len(steps)} further steps" in ended.stderr, ended


def test_a_list_of_partitions_takes_the_first_that_is_permitted_and_large_enough(cluster):
    cluster.admin("queues", "put", "closed")
    cluster.admin("queues", "put", "small", "--maximum", "cpu=2")
    cluster.admin("users", "set", "bob", "--queue", "main", "--queue", "small")
    line = "srun -p missing,closed,small,main -c{} printenv SLURM_JOB_PARTITION"
    assert [cluster.output(line.format(cpus), user="bob") for cpus in (2, 3)] == ["small", "main"]
    assert "no partition takes the job" in cluster.run(line.format(99), user="bob").stderr


def test_a_job_waits_for_its_drained_machine(cluster):
    cluster.admin("task-managers", "drain", "node2")
    ended = cluster.run("sbatch -J patient -w node2 --wrap true")
    cluster.admin("task-managers", "uncordon", "node2")
    assert ended.returncode == 0, ended
    until("it has run", lambda: state(cluster, "patient") == "COMPLETED")


def test_a_deferred_token_works_with_another_leader_and_agent_and_a_forged_one_does_not(cluster):
    folder = cluster.new_folder()
    (folder / "inner").write_text("""
        cp $SLOTKEEPER_TOKEN_FILE token; touch on; until [ -e go ]; do sleep 0.2; done
        sed s/sk_/sk_0/ token >forged; SLOTKEEPER_TOKEN_FILE=forged squeue 2>refusal
        squeue -h -j $SLURM_JOB_ID -o %T""")
    job = cluster.spawn("sbatch -QW -w node1 -o out --wrap 'sh inner'", folder)
    until("it runs", (folder / "on").exists)
    assert "." in (folder / "token").read_text()
    cluster.lab.kill("node1")
    cluster.start_agent("node1")
    cluster.kill_leader()
    (folder / "go").touch()

    assert (job.wait(120), (folder / "out").read_text()) == (0, "RUNNING\n")
    assert "token is unknown" in (folder / "refusal").read_text()
    assert "token is unknown" in cluster.run("SLOTKEEPER_TOKEN_FILE=token squeue", folder=folder).stderr


def test_work_has_no_id_or_capability_of_its_supervisor(cluster):
    shown = cluster.output("slotkeeper run -- grep -E '^(Uid|Gid|CapPrm|NoNewPrivs)' /proc/self/status").split()
    assert shown[:14] == ["Uid:", *["2001"] * 4, "Gid:", *["2001"] * 4, "CapPrm:", "0" * 16, "NoNewPrivs:", "1"]


def test_a_script_that_cannot_open_its_output_fails_with_the_cause(cluster):
    shown = cluster.output("scontrol show job $(sbatch -W --parsable -o /etc/out --wrap true)")
    assert "JobState=FAILED" in shown and "/etc/out`: Permission denied" in shown


def test_sinfo_shows_the_gpus_in_use(cluster):
    assert cluster.output("srun -w node2 --gpus=1 sinfo -h -n node2 -O GresUsed") == "gpu:1"
