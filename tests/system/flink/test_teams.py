"""Runs "Two teams on one fleet" of docs/operating/security.md, and then the Flink chapter's steps as a tenant. Needs root."""

import os
import pwd
import shlex
import shutil
import signal
from pathlib import Path

from harness import TOP, Security, wait_for

from .clusters import LEASE, Launched, RunningSums, dashed, patient_fleet, step

# Every Linux system has these users, so the test creates none.
USERS = {"red": "daemon", "blue": "bin"}


def type_in(caller, block, folder):
    for line in block.splitlines():
        command, _, file = line.partition(" > ")
        done = caller.run(*shlex.split(command)[1:])
        assert done.returncode == 0, f"{line}: {done.stderr}"
        if file:
            (folder / file).write_text(done.stdout)


def follow_the_recipe(sandbox, flink):
    """Returns the fleet, and a client for each team."""
    recipe = (TOP / "docs/operating/security.md").read_text().split("\n## Two teams on one fleet")[1].split("\n## ")[0]
    for team, user in USERS.items():
        recipe = recipe.replace(f"team-{team}", user)
    of_admin, config, of_red = (block.partition("\n")[2] for block in recipe.split("```")[1::2])
    fleet = patient_fleet(sandbox, flink, agents=0, security=Security.FILES)
    sandbox.folder.chmod(0o755)
    fleet.secrets.chmod(0o700)
    # The download may be in a home directory that the teams' users cannot enter.
    fleet.flink_home = shutil.copytree(flink.download, sandbox.folder / "flink", ignore=shutil.ignore_patterns("opt"))
    type_in(fleet, of_admin, fleet.secrets)
    (sandbox.folder / "agent.toml").write_text(config.split("# For the teams:")[1])
    fleet.start_agent("agent", ["--config", sandbox.folder / "agent.toml", "--slots", 8, "--total-profile", "cpu=8,heap=8GiB"])
    tenants = {team: fleet.caller_with(fleet.secrets / f"{team}.token") for team in USERS}
    type_in(tenants["red"], of_red, fleet.secrets)
    return fleet, tenants


def test_two_teams_share_an_agent_each_as_its_own_user(sandbox, flink):
    assert os.geteuid() == 0, "only root can run work as other users"
    fleet, tenants = follow_the_recipe(sandbox, flink)
    clusters = {team: Launched(tenant, team) for team, tenant in tenants.items()}

    step("each team starts Flink without naming a queue, a launcher or a version")
    for team, cluster in clusters.items():
        storage = sandbox.folder / team
        storage.mkdir(0o700)
        shutil.chown(storage, USERS[team])
        assert cluster.up("--storage-dir", storage, options=LEASE)["queue"] == team
    red, blue = clusters["red"], tenants["blue"]
    job = RunningSums(red, sandbox.folder / "red/job")
    shutil.chown(job.folder, USERS["red"])
    found = tenants["red"].cli("flink", "get", "red")
    key = {option: value for option, value in found["client_configuration"].items() if option.startswith("security.")}
    job.submit(flink, "-m", found["web_ui"].removeprefix("https://"), *dashed(key), parallelism=1)
    job.wait_for_checkpoint()
    for team, cluster in clusters.items():
        assert [listed["name"] for listed in tenants[team].cli("flink", "list")] == [team]
        held = (cluster.jobmanagers() | cluster.taskmanagers()).values()
        assert {Path(f"/proc/{fleet.pid_of(slot)}").stat().st_uid for slot in held} == {pwd.getpwnam(USERS[team]).pw_uid}

    step("blue reaches neither red's launcher, cluster, files and token, nor the agent's token")
    assert "kept_for_queues" in blue.run("run", "blue-job", "--launcher", "red", "--", "true").stderr
    assert blue.run("flink", "down", "red").returncode == 1
    leader = red.leader()
    token = fleet.log_file(leader).parents[1] / "scratch/.slotkeeper-token"
    for file in (fleet.log_file(leader), token, fleet.secrets / "agent.token"):
        assert file.exists()
        blue.cli("run", "blue-job", "--launcher", "blue", "--", f"test -r $SLOTKEEPER_TOKEN_FILE && ! test -r {file}")
    blue.cli("flink", "down", "blue")

    step("the next JobManager has a new token, and resumes the job")
    old = fleet.caller_with(Path(shutil.copy(token, fleet.secrets)))
    assert old.cli("tokens", "whoami")["queues"] == ["red"]
    os.kill(fleet.pid_of(leader), signal.SIGKILL)
    wait_for("the old token to end", lambda: "unauthenticated" in old.run("tokens", "whoami").stderr)
    assert job.wait_for_checkpoint()["counts"]["restored"] > 0
    job.finish()
    tenants["red"].cli("flink", "down", "red")
    assert fleet.cli("flink", "list") == []
