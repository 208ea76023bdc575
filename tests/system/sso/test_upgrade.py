"""Logins and identities of the last release."""

from harness import PROGRAM, Fleet, Sandbox, wait_for

from .sso_site import QUEUES, Login, Site, whoami


def test_a_login_and_its_identity_outlive_the_upgrade(realm, last_release):
    with Sandbox() as sandbox:
        fleet = Fleet(sandbox, server_options=["--profile", "slow"], program=last_release)
        for queue in QUEUES:
            fleet.output("queues", "put", queue)
        site = Site(fleet, realm)
        site.configure()

        name, subject = site.add_user("research")
        person = site.new_home()
        person.program = last_release
        login = Login(site, person, person.command("--servers", fleet.servers[0], "login", "--sso"))
        assert login.confirm_as(name).status == 0
        before = whoami(person)

        fleet.program = PROGRAM
        for index in range(3):
            fleet.restart_server(index)
            assert whoami(person)["token_id"] == before["token_id"]
        wait_for("the upgrade", lambda: fleet.run("finalize-upgrade").returncode == 0)

        person.program = PROGRAM
        assert [whoami(person)[key] for key in ("token_id", "queues")] == [before["token_id"], ["research"]]

        # Only the stored subject ties the new name to the user.
        realm.change_user(subject, username=f"renamed-{name}")
        assert whoami(site.login(f"renamed-{name}"))["user"] == name
