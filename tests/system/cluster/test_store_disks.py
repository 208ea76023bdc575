"""One store disk that hangs, is not mounted, is an older copy, or has no inodes left."""

import os
import re
import shutil
from pathlib import Path

from harness import wait_for

from .test_history import alarms
from .test_replication import Site, damage, mounted, objects

TMPFS = ["tmpfs", "-t", "tmpfs", "-o"]


def use_up_inodes(folder, left):
    (folder / "other").mkdir()
    for number in range(os.statvfs(folder).f_favail - left):
        (folder / "other" / str(number)).touch()


def test_the_store_leaves_the_log_its_inodes_and_a_server_without_any_names_what_to_delete(sandbox):
    disk = sandbox.folder / "server-0"
    with mounted(disk, *TMPFS, "size=8g,nr_inodes=3000,mode=700"):
        site = Site(sandbox, servers=1)
        for job in "abcdefgh":
            site.run(job)
        use_up_inodes(disk, 100)
        assert "inodes" in wait_for("the alarm", lambda: alarms(site.fleet, "store_degraded"), 30)
        assert "inodes" in site.submit("refused").stderr and "inodes" in alarms(site.fleet, "store_full")
        site.fleet.restart_server(0)

        sandbox.kill("server-0")
        shutil.rmtree(disk / "other")
        use_up_inodes(disk, 0)
        assert site.fleet.start_server(0).wait(60) == 74
        named = re.findall(r" (/\S+/store/jobs/[^\s;]+)", sandbox.log("server-0").splitlines()[-1])
        assert [Path(path).name[0] for path in named] == list("abcdefg")

        for path in named:
            shutil.rmtree(path)
        site.fleet.restart_server(0)
        site.results = {"h": site.results["h"]}
        site.check()


def test_the_leader_reads_around_its_own_copy_that_hangs(sandbox):
    """Opening a named pipe blocks as a disk that hangs would."""
    site = Site(sandbox)
    site.run("job")
    site.wait_until_equal()
    copy = site.copy(site.fleet.leader())
    for path in [*copy.glob("jobs/*/*/*"), copy / "slotkeeper-store"]:
        os.mkfifo(copy / "pipe")
        (copy / "pipe").replace(path)

    site.check()
    assert re.search("disk.*does not", wait_for("the alarm", lambda: alarms(site.fleet, "store_degraded"), 30))
    site.run("later")
    site.check()
    site.fleet.kill_servers()


def test_a_store_disk_that_is_not_mounted_is_not_refilled(sandbox):
    disk, folder = sandbox.folder / "disk", sandbox.folder / "server-1/store"
    with mounted(disk, *TMPFS, "size=100m"):
        with mounted(folder, "--bind", disk):
            site = Site(sandbox)
            site.run("first")
            site.wait_until_equal()
        assert "is not mounted" in wait_for("the alarm", lambda: alarms(site.fleet, "store_degraded"), 30)
        site.run("second")
        assert not list(folder.iterdir())

        folder.rmdir()
        with mounted(folder, "--bind", disk):
            site.wait_until_equal()

        # The step of the manual, for a disk that is gone for good.
        (folder.parent / "store-is-mounted").unlink()
        site.wait_until_equal()


def test_an_older_copy_does_not_hide_newer_results(sandbox):
    site = Site(sandbox)
    site.run("first")
    site.wait_until_equal()
    shutil.copytree(site.copy(1), site.folder / "older")
    sandbox.kill("server-2")
    site.run("second")
    stamps = [folder / "generation" for folder in (site.folder / "older", site.copy(1))]
    wait_for("the next generation", lambda: stamps[0].read_text() != stamps[1].read_text())

    site.fleet.kill_servers()
    shutil.rmtree(site.copy(1))
    (site.folder / "older").rename(site.copy(1))
    for index in (1, 2):
        site.fleet.start_server(index)
    assert "older copy" in wait_for("the alarm", lambda: alarms(site.fleet, "store_unavailable"), 30)
    assert "complete" not in site.states() and site.fleet.run("backup", "--with-store", site.folder / "backup").returncode

    site.fleet.start_server(0)
    site.wait_until_equal()
    site.wait_for_kind("replicated")
    site.check()


def test_the_last_server_is_verified_before_the_others_leave(sandbox):
    site = Site(sandbox, servers=2)
    site.run("job")
    site.wait_until_equal((0, 1))
    intact = objects(site.copy(0))
    damage(site.copy(0), "jobs/*/chunks/*")

    other = site.node_id(1)
    wait_for("the removal", lambda: site.fleet.run("members", "remove", other).returncode == 0, 60)
    assert objects(site.copy(0)) == intact


def test_a_move_goes_on_without_a_dead_server(sandbox):
    site = Site(sandbox)
    site.run("job")
    site.fleet.kill_servers()
    for index in (0, 1):
        site.fleet.start_server(index, "--store", site.folder / "shared")
    site.wait_for_kind("folder")
    site.check()
    assert objects(site.folder / "shared") == objects(site.copy(0))
