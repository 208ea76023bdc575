"""The mail recipe of docs/guides/notifications.md, with a real SMTP server, and `sbatch --mail-type`."""

import contextlib
import email
import email.policy
import json
import subprocess
import sys

import pytest
from aiosmtpd.controller import Controller
from harness import PATIENCE_SECONDS, TOP, free_ports, wait_for

from .team import Team, from_manual

HEADERS = {"Content-Type", "MIME-Version", "Content-Transfer-Encoding", "Subject", "From", "To", "Date", "Message-ID"}
HEADERS |= {"Auto-Submitted"}


class Relay:
    """It accepts every recipient that `refusals` does not name, so only the recipe keeps mail within the domain."""

    def __init__(self):
        (self.port,) = free_ports(1)
        self.refusals, self.received = {}, []

    def start(self):
        self.controller = Controller(self, "127.0.0.1", self.port, server_hostname="relay", ready_timeout=60)
        self.controller.start()

    @contextlib.contextmanager
    def down(self):
        self.controller.stop()
        try:
            yield
        finally:
            self.start()

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address in self.refusals:
            return self.refusals[address]
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        self.received.append((envelope.rcpt_tos, email.message_from_bytes(envelope.content, policy=email.policy.default)))
        return "250 OK"

    async def handle_QUIT(self, _server, _session, _envelope):
        return self.refusals.get("QUIT", "221 Bye")

    def mails_of(self, job):
        """The recipients and the mail for each Message-ID."""
        own = [(recipients, mail) for recipients, mail in self.received if mail["Subject"].startswith(f"Job {job} ")]
        return list({mail["Message-ID"]: (recipients, mail) for recipients, mail in own}.values())


@pytest.fixture(scope="module")
def relay():
    relay = Relay()
    relay.start()
    yield relay
    relay.controller.stop()


@pytest.fixture(scope="module")
def team(module_sandbox, relay):
    own = {"/usr/local/bin": TOP / "examples", "localhost:25": f"127.0.0.1:{relay.port}"}
    return Team(module_sandbox, from_manual("Mail", "toml", own))


def all_mails(team, relay, job):
    team.fleet.run("wait", "job", job, "--timeout", "5m")
    wait_for(f"the mail of {job}", lambda: relay.mails_of(job))
    team.wait_until_delivered()
    return relay.mails_of(job)


def test_the_owner_gets_one_mail_for_a_batch(team, relay):
    team.alice.output("submit", "sweep", "--tasks", 5, "--notify", "end,fail", "--", "sh", "-c", "exit $SLOTKEEPER_TASK_INDEX")

    ((recipients, mail),) = all_mails(team, relay, "sweep")
    assert (recipients, mail["To"], mail["From"]) == (["alice@example.org"], "alice@example.org", "cluster@example.org")
    assert mail["Subject"] == "Job sweep has failed: 1 of 5 tasks succeeded"
    assert "detail: task 1: exit status 1" in mail.get_content().splitlines()


@pytest.mark.parametrize(
    ("options", "script", "outcomes"),
    [
        (["--mail-type=ALL", "--array=1-3"], "true", ["has started", "has succeeded: 3 of 3 tasks succeeded"]),
        (["--mail-type=end,fail"], "false", ["has failed: 0 of 1 tasks succeeded"]),
        (["--mail-type=BEGIN,FAIL"], "true", ["has started"]),
    ],
)
def test_sbatch_sends_the_mail_of_its_types(team, relay, options, script, outcomes):
    job, warnings = team.sbatch(team.alice, "-J", "train", *options, script=script)
    assert not warnings
    assert [mail["Subject"] for _, mail in all_mails(team, relay, job)] == [f"Job {job} {one} (train)" for one in outcomes]


def test_sbatch_names_the_types_that_send_no_mail(team, relay):
    job, warnings = team.sbatch(team.alice, "--mail-type=END,TIME_LIMIT_90,ARRAY_TASKS")
    assert warnings == "sbatch: warning: Slotkeeper sends no mail for --mail-type=TIME_LIMIT_90,ARRAY_TASKS\n"
    assert len(all_mails(team, relay, job)) == 1


@pytest.mark.parametrize(
    ("named", "expected", "left_out"),
    [
        ("bob,lab+gpu@EXAMPLE.org", ["bob@example.org", "lab+gpu@EXAMPLE.org"], []),
        ("bob@example.org,bob@example.net", ["bob@example.org"], ["bob@example.net"]),
        (
            'a@example.org.example.net,a@sub.example.org,a%example.net@example.org,example.net!a,"a@example.net"@example.org',
            ["alice@example.org"],
            ["a@example.org.example.net", "a@sub.example.org", "a%example.net@example.org", "example.net!a", '"a@example.net"'],
        ),
        ("bob\r\nBcc:a@example.net\r\n<a@example.net>", ["bob@example.org"], ["Bcc:a@example.net", "<a@example.net>"]),
    ],
)
def test_mail_user_can_name_only_addresses_of_the_domain(team, relay, named, expected, left_out):
    job, _ = team.sbatch(team.alice, "--mail-type=END", f"--mail-user={named}")

    ((recipients, mail),) = all_mails(team, relay, job)
    assert recipients == expected and set(mail) == HEADERS
    assert mail.get_content().count("No mail was sent") == len(left_out)
    assert all(f"No mail was sent to {address}" in mail.get_content() for address in left_out)


@pytest.mark.parametrize(
    "name",
    [
        "=?utf-8?q?x=0D=0ABcc:_a@example.net?=",
        "x" * 70 + " Bcc: a@example.net",
        "$(touch {ran}) `touch {ran}` '; touch {ran}; '",
        "<b>Größe</b> " + "語" * 75,
    ],
)
def test_a_users_text_stays_text_in_the_headers_and_the_body(team, relay, name):
    ran = team.folder / "ran"
    name = name.format(ran=ran)
    job = team.alice.output("submit", "--name", name, "--notify", "fail", "--", "/missing\r\n.\r\nowner: bob", "x").strip()

    ((recipients, mail),) = all_mails(team, relay, job)
    assert recipients == ["alice@example.org"] and sorted(mail) == sorted(HEADERS) and not ran.exists()
    assert mail["Subject"] == f"Job {job} has failed: 0 of 1 tasks succeeded ({name})"

    lines = mail.get_content().splitlines()
    assert mail.get_content_type() == "text/plain" and f"name: {name}" in lines
    assert [line for line in lines if line.startswith("owner:")] == ["owner: alice"] and "/missing" in mail.get_content()


def test_the_operator_gets_the_mail_that_cannot_reach_its_user(team, relay):
    relay.refusals["gone@example.org"] = "550 no such user"
    job, _ = team.sbatch(team.alice, "--mail-type=END", "--mail-user=gone,bob")
    ((recipients, mail),) = all_mails(team, relay, job)
    assert recipients == ["bob@example.org", "cluster@example.org"]
    assert "has refused gone@example.org" in mail.get_content()

    guest = team.fleet.add_person("guest@example.net", "research")
    guest.output("submit", "of-guest", "--notify", "end", "--", "true")
    assert [recipients for recipients, _ in all_mails(team, relay, "of-guest")] == [["cluster@example.org"]]


def run_recipe(relay, mail_user):
    """Returns whether the leader would take the notification for delivered."""
    message = dict.fromkeys(["job_id", "name", "owner", "queue", "at", "detail"])
    message |= {"id": "1", "text": "Text", "mail_user": mail_user}
    command = [sys.executable, TOP / "examples/notify_mail.py", "--relay", f"127.0.0.1:{relay.port}"]
    command += ["--domain", "example.org", "--operator", "cluster@example.org"]
    return subprocess.run(command, input=json.dumps(message).encode(), timeout=PATIENCE_SECONDS).returncode == 0


@pytest.mark.parametrize(
    ("refusals", "is_deferred", "expected"),
    [
        ({"dana@example.org": "451 try again later"}, True, ["bob", "dana"]),
        (
            {"erin@example.org": "550 no such user", "cluster@example.org": "451 try again later"},
            True,
            ["bob", "dana", "cluster"],
        ),
        ({"erin@example.org": "550 no such user", "cluster@example.org": "550 no such user"}, False, ["bob", "dana"]),
        ({"QUIT": "421 shutting down"}, False, ["bob", "dana"]),
    ],
)
def test_no_retry_sends_a_mail_twice(relay, monkeypatch, refusals, is_deferred, expected):
    monkeypatch.setattr(relay, "received", [])
    monkeypatch.setattr(relay, "refusals", refusals)
    named = "bob,dana,erin" if "erin@example.org" in refusals else "bob,dana"
    if is_deferred:
        assert not run_recipe(relay, named)
        relay.refusals = {address: answer for address, answer in refusals.items() if answer.startswith("550")}

    assert run_recipe(relay, named)
    assert [address for recipients, _ in relay.received for address in recipients] == [f"{name}@example.org" for name in expected]


def test_mail_survives_a_relay_that_is_down_or_defers_it_and_a_killed_leader(team, relay):
    def leader_has_logged(text):
        return text in team.sandbox.log(f"server-{team.fleet.leader()}")

    relay.refusals["bob@example.org"] = "451 try again later"
    with relay.down():
        team.bob.output("submit", "late", "--notify", "end", "--", "true")
        assert "`notify_command` failed" in wait_for("the alarm", lambda: team.alarm("notifications_failing"))
        wait_for("the cause in the log", lambda: leader_has_logged("Connection refused"))

    with team.leader_killed():
        wait_for("the next leader's attempt", lambda: leader_has_logged("try again later"))
        del relay.refusals["bob@example.org"]
        assert [recipients for recipients, _ in all_mails(team, relay, "late")] == [["bob@example.org"]]
