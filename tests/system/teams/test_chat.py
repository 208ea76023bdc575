"""The chat recipe of docs/guides/notifications.md, with a mock of the chat's webhook."""

import hmac
import json
import subprocess
import time
from urllib.error import HTTPError
from urllib.request import Request

import pytest
from harness import TOP, free_ports, make_opener, wait_for

from .team import Team, from_manual
from .webhook import Webhook

(PORT,) = free_ports(1)


@pytest.fixture(scope="module")
def chat():
    with Webhook() as chat:
        yield chat


@pytest.fixture(scope="module")
def team(module_sandbox, chat):
    folder = module_sandbox.folder
    (folder / "chat.url").write_text(chat.url + "\n")
    own = {"/etc/slotkeeper/server": folder, "7481": PORT}

    make_secret, serve = from_manual("Chat", "sh", own).splitlines()
    subprocess.run(["sh", "-ec", make_secret], check=True)
    module_sandbox.start("recipe", serve.split(), cwd=TOP)
    module_sandbox.wait_until_ready("recipe", lambda: "listening" in module_sandbox.log("recipe"))
    return Team(module_sandbox, from_manual("Chat", "toml", own))


def post_of(chat, job):
    return wait_for(f"the post of {job}", lambda: [post for post in chat.accepted if post["text"].startswith(f"Job {job} ")])[0]


def test_a_users_text_reaches_the_chat_escaped_and_only_in_a_plain_block(team, chat):
    name = '<!channel> @here <http://example.org|*bank*> & "ü" :fire:'
    team.alice.output("submit", "hostile", "--name", name, "--notify", "fail", "--", "/<!everyone>\nowner: bob", "x")

    post = post_of(chat, "hostile")
    (block,) = post["blocks"]
    assert post["text"] == "Job hostile has failed: 0 of 1 tasks succeeded"
    assert (block["text"]["type"], block["text"]["emoji"]) == ("plain_text", False)

    _, shown_name, owner, detail = block["text"]["text"].splitlines()
    assert shown_name == 'name: &lt;!channel&gt; @here &lt;http://example.org|*bank*&gt; &amp; "ü" :fire:'
    assert owner == "owner: alice" and "/&lt;!everyone&gt;" in detail


def test_the_longest_text_fits_a_block(team, chat):
    team.alice.output("submit", "long", "--name", "&" * 256, "--notify", "fail", "--", f"/{'&' * 200}" * 5)
    assert len(post_of(chat, "long")["blocks"][0]["text"]["text"]) <= 3000


def test_a_chat_that_fails_raises_the_alarm_and_gets_the_message_later(team, chat):
    with chat.failing():
        team.alice.output("submit", "later", "--notify", "end", "--", "true")
        alarm = wait_for("the alarm", lambda: team.alarm("notifications_failing"))
        assert "the chat has not taken the message" in alarm and "private-path" not in alarm

    assert post_of(chat, "later")["text"] == "Job later has succeeded: 1 of 1 tasks succeeded"
    wait_for("the end of the alarm", lambda: not team.alarm("notifications_failing"))


def test_servers_with_another_secret_are_refused_until_their_file_is_corrected(team, chat):
    secret_file = team.folder / "notify.secret"
    secret, attempts = secret_file.read_text(), len(chat.attempts)
    secret_file.write_text("another secret of enough bytes")
    team.alice.output("submit", "unsigned", "--notify", "end", "--", "true")
    wait_for("the alarm", lambda: "401 Unauthorized: the signature is wrong" in team.alarm("notifications_failing"))
    assert len(chat.attempts) == attempts

    secret_file.write_text(secret)
    post_of(chat, "unsigned")


@pytest.mark.parametrize(("age_seconds", "added", "status"), [(0, b"", 200), (3600, b"", 401), (0, b" ", 401)])
def test_the_recipe_refuses_an_old_or_changed_request(team, age_seconds, added, status):
    body = json.dumps({"text": "Job own has started", "name": None, "owner": None, "detail": None}).encode()
    stamp = str(int(time.time()) - age_seconds)
    digest = hmac.digest((team.folder / "notify.secret").read_bytes().strip(), f"{stamp}.".encode() + body, "sha256")
    headers = {"Slotkeeper-Timestamp": stamp, "Slotkeeper-Signature": f"sha256={digest.hex()}"}

    try:
        answer = make_opener().open(Request(f"http://127.0.0.1:{PORT}", body + added, headers), timeout=60)
    except HTTPError as refusal:
        answer = refusal
    with answer:
        assert answer.status == status
