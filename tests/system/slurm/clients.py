"""Small uses of programs that speak only Slurm. `python clients.py NAME` runs one, in the current folder."""

import os
import subprocess
import sys
import time
from pathlib import Path

LOGIN = "10.77.0.1"


def executor(**parameters):
    import submitit

    result = submitit.AutoExecutor("logs", cluster="slurm")
    result.update_parameters(timeout_min=15, mem_gb=2, **parameters)
    return result


def submitit_array():
    jobs = executor(slurm_array_parallelism=2).map_array(max, [1, 5, 3], [4, 2, 6])
    assert [job.result() for job in jobs] == [4, 5, 6]


def submitit_ranks():
    def place():
        import submitit

        job = submitit.JobEnvironment()
        return job.global_rank, job.local_rank, job.hostname, job.hostnames

    places = executor(nodes=2, tasks_per_node=2).submit(place).results()
    assert places == [(rank, rank % 2, f"node{1 + rank // 2}", ["node1", "node2"]) for rank in range(4)], places


def submitit_requeue():
    import submitit

    class Counter(submitit.helpers.Checkpointable):
        runs = 0

        def __call__(self):
            self.runs += 1
            Path("running").touch()
            time.sleep(600 if self.runs == 1 else 0)
            return self.runs

    job = executor().submit(Counter())
    while not Path("running").exists():
        time.sleep(0.2)
    subprocess.run(["scancel", "--signal=USR2", job.job_id], check=True)
    assert job.result() == 2


def dask_jobqueue():
    from dask.distributed import Client
    from dask_jobqueue import SLURMCluster

    scheduler = {"host": LOGIN, "dashboard_address": "127.0.0.1:0"}
    with SLURMCluster(cores=1, memory="1GB", n_workers=2, scheduler_options=scheduler) as workers, Client(workers) as client:
        client.wait_for_workers(2)
        assert client.submit(sum, client.map(len, ["a", "bc"])).result() == 3


def snakemake():
    rules = ['rule all:\n  input: "a.txt", "b.txt"', 'rule one:\n  output: "{x}.txt"\n  shell: "echo $SLURM_JOB_ID >{output}"']
    Path("Snakefile").write_text("\n".join(rules) + "\n")
    polling = ["--slurm-init-seconds-before-status-checks", "2", "--seconds-between-status-checks", "2"]
    resources = ["--default-resources", "mem_mb=800", "runtime=10"]
    subprocess.run(["snakemake", "--executor", "slurm", "--jobs", "2", *polling, *resources], check=True)
    assert int(Path("a.txt").read_text()) != int(Path("b.txt").read_text())


def parsl():
    import parsl
    from parsl.launchers import SrunLauncher
    from parsl.providers import SlurmProvider

    provider = SlurmProvider(launcher=SrunLauncher(), nodes_per_block=2, cmd_timeout=60)
    workers = parsl.HighThroughputExecutor(address=LOGIN, provider=provider, max_workers_per_node=1)
    with parsl.load(parsl.Config(executors=[workers], usage_tracking=0)):
        assert parsl.python_app(lambda: __import__("socket").gethostname())().result().startswith("node")


def psij():
    from psij import Job, JobExecutor, JobSpec, JobState
    from psij.executors.batch.slurm import SlurmExecutorConfig

    config = SlurmExecutorConfig(queue_polling_interval=1, initial_queue_polling_delay=1)
    slurm = JobExecutor.get_instance("slurm", config=config)
    jobs = [Job(JobSpec(executable="/bin/sh", arguments=["-c", f"exit {status}"])) for status in (0, 7)]
    for job in jobs:
        slurm.submit(job)
    ends = [(status.state, status.exit_code) for status in (job.wait() for job in jobs)]
    assert ends == [(JobState.COMPLETED, 0), (JobState.FAILED, 7)], ends


def torchx():
    from torchx import runner, specs

    role = specs.Role("touch", image=os.getcwd(), entrypoint="touch", args=["made"], resource=specs.Resource(1, 0, 512))
    with runner.get_runner() as client:
        status = client.wait(client.run(specs.AppDef("app", [role]), "slurm"), wait_interval=1)
    assert status.state == specs.AppState.SUCCEEDED and Path("made").exists(), status


def jax():
    Path("ranks.py").write_text(
        "import jax\njax.distributed.initialize(cluster_detection_method='slurm')\n"
        "print('process', jax.process_index(), 'of', jax.process_count())\n"
    )
    step = "JAX_PLATFORMS=cpu srun python ranks.py"
    subprocess.run(["sbatch", "--wait", "--nodes=2", "--mem=2G", "--output=out", "--wrap", step], check=True)
    assert {"process 0 of 2", "process 1 of 2"} <= set(Path("out").read_text().splitlines())


CHECKS = [submitit_array, submitit_ranks, submitit_requeue, dask_jobqueue, snakemake, parsl, psij, torchx, jax]

if __name__ == "__main__":
    globals()[sys.argv[1]]()
