"""No test: opens a user's shell beside a running cluster, for the commands of docs/operating/yarn.md.

tests/run system/yarn/shell.py --capture=no
"""

import subprocess

from counterparts.yarn import NOBODY
from flink.clusters import step

from .test_basics import prepare_guide, start_cluster


def test_in_a_shell(sandbox):
    cluster = start_cluster(sandbox)
    prepare_guide(cluster)
    step(f"the servers have the provider, and this folder has the guide's files; YARN is at {cluster.yarn.webs}")
    subprocess.run(["bash"], cwd=cluster.home, env=cluster.env, check=False, **NOBODY)
