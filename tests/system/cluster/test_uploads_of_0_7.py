"""Release 0.7.0 has shown uploads to colleagues. After the upgrade, what it has stored is private too."""

from harness import PROGRAM, wait_for

from .scene import OTHER_WORKER, WORKER, Scene
from .test_privacy import check_borrowing, check_copies, check_routes, search_copies, search_in_tasks


def test_the_work_of_the_earlier_release_is_private_during_and_after_the_upgrade(sandbox, release_0_7):
    earlier = release_0_7
    scene = Scene(sandbox, earlier)
    fleet = scene.fleet

    for caller in (fleet, scene.alice, scene.bob, scene.carol):
        caller.program = PROGRAM
    for index in range(3):
        fleet.restart_server(index)
    # The agents are still those of 0.7.0, so a colleague may get no results yet.
    search_copies(scene).check({"owner's cp": {"folder"}})

    for name in (WORKER, OTHER_WORKER):
        fleet.restart_agent(name, [PROGRAM if word == earlier else word for word in sandbox.commands[name]])
    wait_for("the upgrade", lambda: fleet.run("finalize-upgrade").returncode == 0)
    scene.wait_for_alarm()

    check_copies(scene)
    check_borrowing(scene)
    # Her new task has a new Unix user, so the machine keeps her earlier work from it too.
    search_in_tasks(scene).check({})
    check_routes(scene, fleet.leader())
