"""Stand-ins for Okta, GitLab, Google and Entra ID, with the options of the table in docs/operating/sso.md."""

import re
import shlex
from contextlib import contextmanager

import pytest
from harness import Person, wait_for

from .sso_site import MANUAL, is_revoked, link_command, unique, whoami
from .stand_in import CLIENT_ID, Behaviour, StandIn

ENTRA_GROUP = "6f0b2c1e-8d54-4a7b-9c3e-2f1a5d7e9b40"
BEHAVIOURS = {
    "Okta": Behaviour("/oauth2/v1/device/authorize", scoped_claims=["groups"], only_at_userinfo=["groups"]),
    "GitLab": Behaviour("/oauth/authorize_device", lists_device_endpoint=False, only_at_userinfo=["groups"]),
    "Google": Behaviour("/device/code", page_member="verification_url", pending_status=428, client_secret="SECRET"),
    "Entra ID": Behaviour("/TENANT_ID/oauth2/v2.0/devicecode", "/TENANT_ID/v2.0", only_in_id_token=["groups", "_claim_names"]),
}


def claims_of(provider, name):
    """Returns them with the name that the user gets."""
    address = f"{name}@example.org"
    own, user = {
        "Okta": ({"preferred_username": address, "groups": ["Everyone", "research"]}, address),
        "GitLab": ({"preferred_username": name, "groups": ["lab/tools", "research"]}, name),
        "Google": ({"hd": "example.org"}, address),
        "Entra ID": ({"preferred_username": address, "groups": [ENTRA_GROUP]}, address),
    }[provider]
    return {"sub": unique("subject"), "email": address, **own}, user


def set_command(provider, stand_in):
    """The stand-in takes the place of each host in the manual."""
    (row,) = [line for line in MANUAL.splitlines() if line.startswith(f"| {provider} |")]
    options = re.sub(r"https://[^/\s]+", stand_in.url, re.search("`(.*?)`", row.split("|")[3])[1])
    words = ["sso", "set", "--client-id", CLIENT_ID, *shlex.split(options.replace("QUEUE", "research"))]
    words += [] if "--issuer" in words else ["--issuer", stand_in.issuer]
    return [*words, "--group", "research=research", "--group", f"{ENTRA_GROUP}=research"]


@contextmanager
def configured(fleet, provider, key):
    with StandIn(BEHAVIOURS[provider], key) as stand_in:
        fleet.output(*set_command(provider, stand_in))
        yield stand_in


def login(fleet):
    person = Person(fleet.folder / unique("home"), fleet.servers)
    person.output("--servers", fleet.servers[0], "login", "--sso")
    return person


def refused_login(fleet):
    """Returns the message."""
    done = Person(fleet.folder / unique("home"), fleet.servers).run("--servers", fleet.servers[0], "login", "--sso")
    assert done.returncode != 0, done
    return done.stderr


@pytest.mark.parametrize("provider", BEHAVIOURS)
def test_a_user_logs_in_and_gets_the_queue_of_a_group(fleet, rsa_key, provider):
    with configured(fleet, provider, rsa_key) as stand_in:
        stand_in.claims, user = claims_of(provider, unique("user"))
        person = login(fleet)

    assert (whoami(person)["name"], whoami(person)["queues"]) == (user, ["research"])
    assert person.output("run", "--", "echo", "done") == "done\n"


def test_a_missing_option_is_named(fleet, rsa_key):
    common = ["sso", "set", "--client-id", CLIENT_ID, "--group", "research=research", "--issuer"]
    with StandIn(BEHAVIOURS["GitLab"], rsa_key) as stand_in:
        assert "--device-endpoint" in fleet.run(*common, stand_in.issuer).stderr
    with StandIn(BEHAVIOURS["Google"], rsa_key) as stand_in:
        fleet.output(*common, stand_in.issuer)
        assert "secret is missing" in refused_login(fleet)


def test_no_answer_has_the_secret_even_if_the_provider_quotes_it(fleet, rsa_key):
    with configured(fleet, "Google", rsa_key) as stand_in:
        stand_in.claims, _ = claims_of("Google", unique("user"))
        settings = fleet.api("/v1/sso")["settings"]
        assert "SECRET" not in f"{settings} {fleet.api('/v1/sso/login')}"

        # A script can change the settings that it has read.
        fleet.api("/v1/sso", "PUT", settings)
        login(fleet)

        fleet.api("/v1/sso", "PUT", settings | {"client_secret": "mistyped"})
        refusal = refused_login(fleet)
        assert "<hidden>" in refusal and "mistyped" not in refusal


def test_google_admits_no_account_outside_the_domain(fleet, rsa_key):
    with configured(fleet, "Google", rsa_key) as stand_in:
        stand_in.claims = {"sub": "1", "email": "private@example.org"}
        assert "no claim `hd`" in refused_login(fleet)
        stand_in.claims["hd"] = "example.net"
        assert 'the provider names ["example.net"]' in refused_login(fleet)


def test_an_invited_person_does_not_become_a_second_user(fleet, rsa_key):
    name = unique("dana")
    fleet.add_person(name, "research")
    with configured(fleet, "Okta", rsa_key) as stand_in:
        stand_in.claims, address = claims_of("Okta", name)
        fleet.output(*link_command(refused_login(fleet)))
        assert whoami(login(fleet))["name"] == name
    assert address not in [user["name"] for user in fleet.api("/v1/users")["items"]]


def test_an_outage_of_userinfo_changes_nothing(fleet, rsa_key):
    with configured(fleet, "GitLab", rsa_key) as stand_in:
        stand_in.claims, _ = claims_of("GitLab", unique("user"))
        person = login(fleet)
        stand_in.is_userinfo_down = True
        assert "503" in refused_login(fleet)
    assert whoami(person)["queues"] == ["research"]


def test_only_a_token_with_other_groups_stops_a_schedule_and_only_until_the_next_login(fleet, rsa_key):
    def schedule():
        return fleet.api("/v1/schedules/tick")

    def wait_for_a_run():
        earlier = schedule()["run_count"]
        wait_for("a further run", lambda: schedule()["run_count"] > earlier)

    with configured(fleet, "Entra ID", rsa_key) as stand_in:
        claims, _ = claims_of("Entra ID", unique("user"))
        stand_in.claims = claims
        person = login(fleet)
        person.output("submit", "tick", "--every", "5s", "--", "true")

        without = {name: value for name, value in claims.items() if name != "groups"}
        for stand_in.claims, cause in [
            (without, "no claim"),
            (without | {"_claim_names": {"groups": "src1"}}, "too many groups"),
        ]:
            assert cause in refused_login(fleet)
        wait_for_a_run()
        assert not is_revoked(person)

        stand_in.claims = claims | {"groups": ["another"]}
        assert "none of the user's groups" in refused_login(fleet)
        wait_for("a skipped run", lambda: any("in no group" in skipped["reason"] for skipped in schedule()["skipped"]))
        assert is_revoked(person)

        stand_in.claims = claims
        person = login(fleet)
        wait_for_a_run()
        person.output("schedules", "delete", "tick")
