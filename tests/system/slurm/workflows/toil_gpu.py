"""A job without a GPU and then one with a GPU, for which Toil must find a partition. Prints what they have got."""

import os

from toil.common import Toil
from toil.job import Job


def granted(earlier):
    gpus = [gpu for gpu in os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",") if gpu.isdigit()]
    return [*earlier, f"cpus={os.environ['SLURM_CPUS_PER_TASK']},gpus={len(gpus)}"]


def begin(job):
    return job.addChildFn(granted, granted([]), cores=2, accelerators=1).rv()


if __name__ == "__main__":
    with Toil(Job.Runner.getDefaultArgumentParser().parse_args()) as toil:
        print(*toil.start(Job.wrapJobFn(begin, cores=1)))
