"""A cluster and a realm that are set up with the settings of docs/operating/sso.md."""

from __future__ import annotations

import json
import re
import secrets
import shlex
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError

from counterparts.keycloak import Keycloak, Realm
from harness import PATIENCE_SECONDS, TOP, Fleet, Person, Slotkeeper, http, wait_for

MANUAL = (TOP / "docs/operating/sso.md").read_text()
CLIENT = json.loads(re.search(r"```json\n(.*?)```", MANUAL, re.DOTALL)[1])
SET_COMMAND = shlex.split(re.search(r"^slotkeeper (sso set .*?[^\\])$", MANUAL, re.DOTALL | re.MULTILINE)[1].replace("\\\n", ""))

QUEUES = ["research", "etl", "reports"]
GROUPS = [
    {"name": "research", "subGroups": [{"name": "guests"}]},
    {"name": "data", "subGroups": [{"name": "etl"}]},
    {"name": "sales", "subGroups": [{"name": "research"}]},
]


def unique(name: str) -> str:
    return f"{name}-{secrets.token_hex(3)}"


def new_realm(keycloak: Keycloak) -> Realm:
    realm = Realm(keycloak, unique("staff"), GROUPS)
    realm.admin("POST", "/clients", CLIENT)
    return realm


class Outcome(NamedTuple):
    status: int
    text: str


class Login:
    """A running `slotkeeper login --sso`. `options` are those of `Popen`."""

    def __init__(self, site: Site, person: Person, command: list[str], **options: object) -> None:
        self.site, self.person, self.sandbox, self.name = site, person, site.fleet.sandbox, unique("login")
        self.process = self.sandbox.start(self.name, command, **options)

    def url(self) -> str:
        """The page that the command asks the user to open."""
        return self.sandbox.wait_until_ready(self.name, lambda: re.search(r"Open (\S+) in a", self.sandbox.log(self.name)))[1]

    @contextmanager
    def paused_at_url(self) -> Iterator[str]:
        """Keycloak can fail a poll that arrives while it stores the user's consent, so the command must not poll then."""
        url = self.url()
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield url
        finally:
            self.process.send_signal(signal.SIGCONT)

    def outcome(self) -> Outcome:
        status = self.process.wait(PATIENCE_SECONDS)
        if status == 0:
            self.person.use_credentials(self.person.context_file("ca.pem"), self.person.context_file("token"))
        return Outcome(status, self.sandbox.log(self.name))

    def confirm_as(self, user: str, answer: str = "accept") -> Outcome:
        with self.paused_at_url() as url:
            self.site.realm.confirm(url, user, answer)
        return self.outcome()


class Site:
    def __init__(self, fleet: Fleet, realm: Realm) -> None:
        self.fleet, self.realm, self.keycloak = fleet, realm, realm.keycloak

    def set_command(self, *options: object, issuer: str | None = None) -> list[object]:
        """The manual's `sso set`, for this realm."""
        words = [issuer or self.realm.issuer if word.startswith("https://") else word for word in SET_COMMAND]
        return [*words, *options]

    def configure(self, *options: object, issuer: str | None = None) -> None:
        self.fleet.output(*self.set_command("--ca-file", self.keycloak.ca, *options, issuer=issuer))

    def add_user(self, *groups: str) -> tuple[str, str]:
        """Returns the name and the subject of a new user of the realm."""
        name = unique("user")
        return name, self.realm.add_user(name, *groups)

    def add_client(self, attributes: dict[str, str] | None = None, **members: object) -> str:
        """Returns the id of a new client that differs from the manual's in these settings."""
        client = CLIENT | {"clientId": unique("client"), "attributes": CLIENT["attributes"] | (attributes or {}), **members}
        self.realm.admin("POST", "/clients", client)
        return client["clientId"]

    def use_client(self, client: str) -> None:
        self.fleet.api("/v1/sso", "PUT", self.fleet.cli("sso", "get")["settings"] | {"client_id": client})

    # Through the command line

    def new_home(self) -> Person:
        return Person(self.fleet.folder / unique("home"), self.fleet.servers)

    def start_login(self, person: Person | None = None) -> Login:
        """A first login names one server. With `person`, the command finds the cluster in that person's context."""
        options = [] if person else ["--servers", self.fleet.servers[0]]
        person = person or self.new_home()
        return Login(self, person, person.command(*options, "login", "--sso"))

    def login(self, user: str, person: Person | None = None) -> Person:
        login = self.start_login(person)
        outcome = login.confirm_as(user)
        assert outcome.status == 0, outcome.text
        return login.person

    def refused_login(self, user: str) -> str:
        """Returns the message."""
        login = self.start_login()
        outcome = login.confirm_as(user)
        assert outcome.status == 1, outcome.text
        assert login.person.cli("contexts", "list") == []
        return outcome.text

    # Through the API

    def id_token(self, user: str, client: str = CLIENT["clientId"], issuer: str | None = None) -> str:
        return self.realm.tokens(user, client, issuer)["id_token"]

    def exchange(self, id_token: str, token: str) -> tuple[int, dict]:
        """Calls the login route without credentials, and waits out an election. Returns the status and the JSON."""
        opener = self.fleet.caller_with(self.fleet.token_file).opener
        opener.addheaders = []

        def attempt() -> tuple[int, dict]:
            url = f"https://{self.fleet.servers[0]}/v1/sso/login"
            try:
                return 200, http(url, "POST", {"id_token": id_token, "token": token}, PATIENCE_SECONDS, opener)
            except HTTPError as error:
                if error.code == 503:
                    raise
                return error.code, json.load(error)

        return wait_for("an answer to the login", attempt)

    def accept(self, id_token: str) -> Slotkeeper:
        """Returns a caller with the new login."""
        file = self._new_token()
        status, answer = self.exchange(id_token, file.read_text())
        assert status == 200, answer
        return self.fleet.caller_with(file)

    def refusal(self, id_token: str, status: int = 401) -> str:
        """Returns the cause, after checking that the cluster has made neither a login nor a user."""
        file, users = self._new_token(), self.users()
        answer = self.exchange(id_token, file.read_text())
        assert answer[0] == status, answer
        assert is_revoked(self.fleet.caller_with(file))
        assert self.users() == users
        return answer[1]["detail"]

    def _new_token(self) -> Path:
        file = self.fleet.secrets / unique("token")
        file.write_text(secrets.token_hex(32))
        return file

    def users(self) -> list[str]:
        return [user["name"] for user in self.fleet.api("/v1/users")["items"]]


def link_command(message: str) -> list[str]:
    """The command that a refused login tells the admin to run."""
    return shlex.split(re.search(r"`slotkeeper (users set [^`]+)`", message)[1])


def whoami(caller: Slotkeeper) -> dict:
    return caller.cli("tokens", "whoami")


def is_revoked(caller: Slotkeeper) -> bool:
    done = caller.run("jobs", "list")
    assert done.returncode == 0 or "unauthenticated" in done.stderr, done.stderr
    return done.returncode != 0


def may_submit(caller: Slotkeeper, queue: str) -> bool:
    done = caller.run("submit", "--queue", queue, "--", "true")
    # A tenant does not see the queues of others.
    assert done.returncode == 0 or "unknown_queue" in done.stderr, done.stderr
    return done.returncode == 0
