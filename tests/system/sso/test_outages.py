"""A provider that does not answer, and a killed leader."""

from harness import wait_for

from .sso_site import Login, is_revoked, unique, whoami


def test_logins_and_invitations_work_while_the_provider_is_down(site):
    name, _ = site.add_user("research", "sales")
    person, id_token = site.login(name), site.id_token(name)
    token = person.token

    with site.keycloak.paused():
        status, text = site.start_login(person).outcome()
        assert status == 3 and "the identity provider does not answer" in text, text
        assert person.context_file("token").read_text().strip() == token
        assert person.output("run", "--", "echo", "existing") == "existing\n"
        assert site.fleet.add_person(unique("invited"), "etl").output("run", "--", "echo", "invited") == "invited\n"

        # New settings also make the leader read the keys again.
        site.configure("--group", "sales=reports")
        assert "the identity provider does not answer" in site.refusal(id_token, 409)

    assert sorted(whoami(site.login(name, person))["queues"]) == ["reports", "research"]


def test_a_waiting_login_outlasts_a_short_outage_of_the_provider(site):
    name, _ = site.add_user("research")
    waiting = site.start_login()
    waiting.url()

    with site.keycloak.refusing() as attempts:
        waiting.sandbox.wait_until_ready(waiting.name, lambda: attempts() >= 3)

    status, text = waiting.confirm_as(name)
    assert status == 0, text


def test_a_login_and_its_identity_outlive_the_leader(site):
    fleet, (name, subject) = site.fleet, site.add_user("research")
    leader, person = fleet.leader(), site.new_home()
    first = Login(site, person, person.command("--servers", fleet.servers[leader], "login", "--sso"))
    assert first.confirm_as(name).status == 0
    earlier = fleet.secrets / unique("token")
    earlier.write_text(person.token)

    new_name = unique("renamed")
    site.realm.change_user(subject, username=new_name)
    waiting = site.start_login(person)
    waiting.url()
    leader = fleet.leader()
    fleet.sandbox.kill(f"server-{leader}")
    try:
        status, text = waiting.confirm_as(new_name)
        assert status == 0 and f"logged in as `{name}`" in text, text
        assert not is_revoked(fleet.caller_with(earlier))
        assert person.output("run", "--", "echo", "afterwards") == "afterwards\n"
    finally:
        fleet.start_server(leader)
        wait_for("the server", lambda: fleet.ask_server(leader, "/v1/overview"))
