"""`sso set` and `login --sso`, as the operator and the user meet them."""

import re
import shlex
import subprocess
from datetime import datetime, timedelta
from urllib.parse import urljoin

from counterparts.keycloak import PASSWORD
from harness import free_addresses
from playwright.sync_api import expect

from .sso_site import Login, is_revoked, unique, whoami


def test_a_user_signs_in_with_a_browser_runs_a_job_and_opens_the_dashboard(site, page):
    name, _ = site.add_user("research")
    login = site.start_login()
    with login.paused_at_url() as url:
        page.goto(url)
        page.get_by_label("Username").fill(name)
        page.get_by_label("Password", exact=True).fill(PASSWORD)
        page.get_by_role("button", name="Sign In").click()
        page.get_by_role("button", name="Yes").click()
        expect(page.locator("body")).to_contain_text("Device Login Successful")
    status, text = login.outcome()
    assert status == 0 and f"logged in as `{name}` (tenant)" in text, text

    person, sandbox = login.person, site.fleet.sandbox
    job = unique("job")
    person.output("submit", job, "--", "printenv", "USER")
    person.output("wait", "job", job)
    assert person.output("logs", job).startswith("slotkeeper-work-")
    stored = site.fleet.api(f"/v1/jobs/{job}")
    assert (stored["owner"], stored["queue"]) == (name, "research")

    with sandbox.running("dashboard", ["env", "BROWSER=true", *person.command("dashboard")]):
        page.goto(sandbox.wait_until_ready("dashboard", lambda: re.search(r"(http://\S+)\n", sandbox.log("dashboard")))[1])
        expect(page.locator("#identity b")).to_have_text(name)
        page.goto(urljoin(page.url, f"/ui/#/jobs/{job}"))
        expect(page.locator("main")).to_contain_text("succeeded")

        # The buttons and the list of the user's own jobs depend on the name that the provider has given.
        expect(page.locator("main").get_by_role("button", name="Delete")).to_be_visible()
        page.goto(urljoin(page.url, "/ui/#/cluster"))
        expect(page.locator(".card", has_text="My newest jobs").get_by_role("link", name=job)).to_be_visible()

        site.fleet.output("users", "disable", name)
        expect(page.get_by_role("alert")).to_contain_text("expired or was revoked")
        expect(page.locator("main")).not_to_contain_text(job)


def test_the_leader_logs_a_user_in_with_the_secret_of_a_confidential_client(site):
    name, _ = site.add_user("research")
    client = site.add_client(publicClient=False, secret="client-password")
    settings = site.fleet.api("/v1/sso")["settings"]
    site.fleet.api("/v1/sso", "PUT", settings | {"client_id": client, "client_secret": "client-password"})

    assert "client-password" not in str(site.fleet.api("/v1/sso/login"))
    assert whoami(site.login(name))["name"] == name


def test_a_login_lasts_a_day_and_the_next_one_reuses_its_context(site):
    name, _ = site.add_user("research")
    person = site.login(name)
    first, contexts = person.token, person.cli("contexts", "list")
    [stored] = [token for token in site.fleet.api("/v1/tokens")["items"] if token["name"] == name]
    created, expires = (datetime.fromisoformat(stored[date].replace("Z", "+00:00")) for date in ("created_at", "expires_at"))
    assert expires - created == timedelta(days=1)

    site.fleet.output("tokens", "revoke", stored["token_id"])
    assert "`--sso`" in person.run("jobs", "list").stderr
    site.login(name, person)
    assert person.token != first and not is_revoked(person)
    assert [context["name"] for context in person.cli("contexts", "list")] == [contexts[0]["name"]]

    person.output("logout")
    assert site.fleet.cli("users", "get", name)["tokens"] == []


def test_the_first_login_asks_about_the_fingerprint_that_the_operator_sees(site):
    name, _ = site.add_user("research")
    fingerprint = site.fleet.cli("sso", "get")["ca_fingerprint"]
    assert fingerprint in site.fleet.output("sso", "get")

    def start(*options, answer=None):
        person = site.new_home()
        command = [*person.env, person.program, "--timeout", "30s", "--servers", site.fleet.servers[0], *options]
        command += ["login", "--sso"]
        if answer is None:
            return Login(site, person, command)

        # `script` gives the command a terminal.
        login = Login(site, person, ["script", "-qefc", shlex.join(command), "/dev/null"], stdin=subprocess.PIPE, bufsize=0)
        login.process.stdin.write(answer)
        return login

    status, text = start().outcome()
    assert status == 2 and fingerprint in text and "Open " not in text, text
    status, text = start(answer=b"n\n").outcome()
    assert status == 1 and "nothing was done" in text and "Open " not in text, text

    confirmed = start(answer=b"y\n")
    assert confirmed.url().startswith(site.realm.issuer)
    confirmed.sandbox.stop(confirmed.name)

    status, text = start("--tls-ca", site.fleet.ca).confirm_as(name)
    assert status == 0 and "fingerprint" not in text, text


def test_a_user_who_declines_in_the_browser_gets_no_login(site):
    name, _ = site.add_user("research")
    status, text = site.start_login().confirm_as(name, "cancel")
    assert status == 1 and "the identity provider has refused the login" in text, text
    assert name not in site.users()


def test_a_code_that_no_one_confirms_expires(site):
    site.use_client(site.add_client({"oauth2.device.code.lifespan": "2"}))
    status, text = site.start_login().outcome()
    assert status == 1 and "expired" in text, text


def test_a_client_that_is_set_up_wrongly_is_named_as_the_cause(site):
    causes = {
        "unknown": "Invalid client",
        site.add_client(publicClient=False): "Invalid client",
        site.add_client({"oauth2.device.authorization.grant.enabled": "false"}): "The flow is disabled for the client",
        site.add_client({"pkce.code.challenge.method": "S256"}): "code_challenge_method",
    }
    for client, cause in causes.items():
        site.use_client(client)
        status, text = site.start_login().outcome()
        assert status == 1 and cause in text, text


def test_sso_set_refuses_settings_that_cannot_work_and_keeps_the_earlier_ones(site):
    before, ca = site.fleet.cli("sso", "get"), ["--ca-file", site.keycloak.ca]
    [closed] = free_addresses(1)
    causes = {
        "certificate": site.set_command(),
        "the issuer must be exactly that": site.set_command(*ca, issuer=f"{site.realm.issuer}/"),
        "404": site.set_command(*ca, issuer=f"{site.realm.issuer}-mistyped"),
        "does not answer": site.set_command(issuer=f"https://{closed}"),
        "unknown_queue": site.set_command(*ca, "--group", "sales=missing"),
        "openid": site.set_command(*ca, "--scope", "profile"),
    }
    for cause, command in causes.items():
        done = site.fleet.run(*command)
        assert done.returncode == 1 and cause in done.stderr, done.stderr
        assert site.fleet.cli("sso", "get") == before


def test_a_login_cannot_change_the_settings_or_the_links(site):
    name, subject = site.add_user("research")
    person = site.login(name)
    for command in (site.set_command(), ["sso", "get"], ["sso", "remove"], ["users", "set", name, "--sso-subject", subject]):
        done = person.run(*command)
        assert done.returncode == 1 and "forbidden" in done.stderr, done.stderr


def test_sso_remove_stops_new_logins_and_keeps_the_logins_and_identities(site):
    name, _ = site.add_user("research")
    person, id_token = site.login(name), site.id_token(name)
    site.fleet.output("sso", "remove")
    assert site.fleet.output("sso", "get") == "single sign-on is off\n"

    status, text = site.start_login().outcome()
    assert status == 1 and "this cluster has no single sign-on" in text, text
    assert "no single sign-on" in site.refusal(id_token, 404)
    assert not is_revoked(person)

    site.configure()
    assert whoami(site.login(name))["name"] == name
