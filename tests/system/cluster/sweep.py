"""Calls every reading route of the served OpenAPI document with the ids of a scene, and notes the markers in the answers."""

import http.client
import itertools
import json
import re
import ssl
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import urlencode

from harness import PATIENCE_SECONDS, Slotkeeper, wait_for

from .markers import marker
from .scene import ENDED, OTHER_QUEUE, OTHER_WORKER, QUEUE, RUNNING, WORKER, Scene

# Any other POST must have a body in `bodies`. tests/system/cluster/test_people.py calls these.
WRITING_POSTS = re.compile(
    r"/v1/(jobs|job-numbers|pipelines|invitations|tokens|task-managers|tokens/bootstrap|sso/login|backup/confirm|defrag/moves)"
    r"|/v1/cluster/(finalize-upgrade|members|members/{id}/promote|resume-pools|transfer-leadership)"
    r"|/v1/store/(dirs|forget-lost|secrets)|/v1/invitations/{invitation_id}/accept|/v1/elections/{name}/(campaign|resign)"
    r"|/v1/jobs/{job_id}/(allocations|batch/retry|heartbeat|inputs|release|restart|rollback|signal)"
    r"|/v1/pipelines/{pipeline_id}/(cancel|retry)|/v1/schedules/{name}/(pause|resume|run)"
    r"|/v1/task-managers/{id}/(allocation-tokens|answers/{number}|confirm|cordon|drain|heartbeat|notice|token|uncordon|usage)"
    r"|/v1/task-managers/{id}/(checks|pulls/{allocation_id}|results/{job_id})"
)
# These options only wait, or shorten an answer.
NARROWING_OPTIONS = {"after", "after_key", "before", "cursor", "generation", "kind", "label", "limit", "min_revision", "offset"}
NARROWING_OPTIONS |= {"prefix", "skip_lost", "state", "status", "tail", "term", "version", "wait"}
# The application has no JobManager, and a follower has no view of the store or of the scheduler.
LASTING_OUTAGES = re.compile(r"/flink/|/v1/(store|expected-starts)\?consistency=stale")
STREAM = {"Connection": "upgrade", "Upgrade": "slotkeeper-stream"}


class Call(NamedTuple):
    route: str
    path: str
    body: str | None = None
    opens_stream: bool = False

    def __str__(self) -> str:
        return f"{self.route.split()[0]} {self.path} {self.body or ''}".strip()


class Routes:
    """Fills the routes with real ids. It fails for a parameter, an option or a POST that it does not know."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.document = scene.fleet.api("/openapi.json")
        self.revision = scene.fleet.api("/v1/overview")["revision"]

    def calls(self) -> list[Call]:
        calls: list[Call] = []
        for route, methods in self.document["paths"].items():
            if "get" in methods:
                calls += self.gets(route, methods["get"])
            if "post" in methods and not WRITING_POSTS.fullmatch(route):
                calls += self.posts(route, methods["post"])
        return list(dict.fromkeys(calls))

    def gets(self, route: str, operation: dict[str, Any]) -> Iterator[Call]:
        parameters = [option for option in operation.get("parameters", []) if option["in"] == "query"]
        for path, known in self.paths(route):
            options = {option["name"]: self.option_values(route, option, known) for option in parameters}
            required = [option["name"] for option in parameters if option.get("required")]
            # Without these two, the stream of events begins now and never ends.
            fixed = {"after": "earliest", "until": self.revision} if route == "/v1/events" else {}

            for chosen in itertools.product(*(options[name] for name in required)):
                query = fixed | dict(zip(required, chosen, strict=True))
                variants = [{name: value} for name, values in options.items() if name not in required for value in values]
                for variant in [{}, *variants]:
                    if route == "/v1/store" and variant.keys() & {"job", "queue"}:
                        variant["bytes"] = 1 << 50
                    yield Call(f"GET {route}", f"{path}?{urlencode(query | variant)}".removesuffix("?"))

    def posts(self, route: str, operation: dict[str, Any]) -> Iterator[Call]:
        if route.endswith("/reads"):
            yield from self.bulk_reads(route)
            return

        opens_stream = "101" in operation["responses"]
        for path, _ in self.paths(route):
            for body in self.bodies(route):
                yield Call(f"POST {route}", path, None if body is None else json.dumps(body), opens_stream)

    def bulk_reads(self, route: str) -> Iterator[Call]:
        """Each call has one read, because an answer may leave out the later ones."""
        for process in self.scene.processes:
            reads: list[dict[str, object]] = [{"part": "logs", "stderr": stderr} for stderr in (False, True)]
            reads += [{"part": part, "path": path} for part in ("files", "content") for path in ("", *process.paths)]
            for read in reads:
                body = {"reads": [{"allocation_id": process.allocation, "task_manager_id": WORKER, **read}]}
                yield Call(f"POST {route}", route.replace("{job_id}", process.job), json.dumps(body))

    def bodies(self, route: str) -> list[object]:
        jobs = [RUNNING, "borrower", "reused"]
        bodies: dict[str, list[object]] = {
            "/v1/plan": [{"job_id": job, "slots": 1, "profile": {"cpu_cores": 8.5}} for job in jobs],
            "/v1/job-checks": [{"job_id": job} for job in jobs],
            "/v1/jobs/{job_id}/requirement-checks": [{"version": 1, "requirements": []}],
            "/v1/defrag/plan": [{}, *({"job_id": job} for job in jobs)],
            "/v1/jobs/{job_id}/exec": [{"command": ["true"]}],
            "/v1/jobs/{job_id}/port-forward": [{"port": int(self.scene.fleet.servers[0].split(":")[1])}],
            "/v1/flink/{name}/ui": [None],
            "/v1/sso/device": [None],
            "/v1/sso/device/token": [{"device_code": "code"}],
            "/v1/task-managers/{id}/kept-jobs": [{"job_ids": jobs}],
            "/v1/task-managers/{id}/streams/{stream_id}": [None],
        }
        assert route in bodies, f"add POST {route} to `bodies` if it reads, and otherwise to WRITING_POSTS"
        return bodies[route]

    def paths(self, route: str) -> Iterator[tuple[str, dict[str, list[object]]]]:
        """Each path comes with values of options that suit only that path."""
        if "/processes/{allocation_id}" in route:
            for process in self.scene.processes:
                filled = route.replace("{job_id}", process.job).replace("{allocation_id}", process.allocation)
                yield from ((path, {"path": [*process.paths]}) for path in self.filled(filled))
        else:
            yield from ((path, {}) for path in self.filled(route))

    def filled(self, route: str) -> Iterator[str]:
        """The segment before a parameter tells its meaning."""
        segments = route.split("/")
        choices = [
            self.parameter_values(route, before) if segment.startswith("{") else [segment]
            for before, segment in itertools.pairwise(["", *segments])
        ]
        return map("/".join, itertools.product(*choices))

    def parameter_values(self, route: str, segment: str) -> list[str]:
        scene = self.scene
        # A route that needs more than a job gets fewer jobs, which keeps the number of calls down.
        jobs = scene.jobs if route.count("{") == 1 else [RUNNING, ENDED, "reused"]
        allocations = scene.active if "task-managers" in route else [*scene.active, scene.preempted]
        values = {
            "jobs": [RUNNING] if route.endswith(("/exec", "/port-forward")) else jobs,
            **dict.fromkeys(["inputs", "results"], (ENDED,)),
            **dict.fromkeys(["task-managers", "taskmanagers"], (WORKER, OTHER_WORKER)),
            **dict.fromkeys(["chunks", "dir"], scene.chunk_ids),
            "allocations": allocations,
            "dirs": scene.dir_ids,
            "queues": [QUEUE, OTHER_QUEUE],
            "users": [marker("user")],
            "schedules": scene.schedules,
            "pipelines": scene.pipelines,
            "elections": list(scene.elections),
            "records": list(scene.elections.values()),
            "flink": [marker("application")],
            # What follows the application in a path of Flink's REST API.
            "{name}": ["jobs"],
            "errors": ["forbidden"],
            # The guide's cluster has no pool, and the other two ids last for one request.
            **dict.fromkeys(["pools", "transfers"], ("1",)),
            "streams": [str(uuid.uuid4())],
        }
        assert segment in values, f"add real values for the parameter after `{segment}` in {route}"
        return list(values[segment])

    def option_values(self, route: str, option: dict[str, Any], known: dict[str, list[object]]) -> list[object]:
        name, scene = option["name"], self.scene
        if name in NARROWING_OPTIONS:
            return []

        values: dict[str, list[object]] = {
            # A follower answers these from its own replica. One job shows that as well as all.
            "consistency": ["stale"] if "{" not in route else [],
            "task_manager_id": [WORKER],
            "task_manager": [WORKER],
            "queue": [QUEUE, OTHER_QUEUE],
            "owner": [marker("user")],
            "job": [RUNNING, "borrower"],
            "job_ids": [RUNNING, ENDED, "borrower"],
            "job_name": [marker("label")],
            "id_prefix": [RUNNING[:4], "borrower"],
            "since": [] if route.endswith("/assignments") else ["1h"],
            "by": ["queue", "owner", "day"],
            "object_key": [f"queues/{QUEUE}/chunks/{chunk}" for chunk in scene.chunk_ids],
            "until": [self.revision],
            "bytes": [1 << 50],
            "pool": ["1"],
            "chunk": [0],
            "questions_after": [0],
            "task": [0],
            "ended": ["true"],
            "stderr": ["true"],
            "setup": ["true"],
            "task_status": ["waiting", "running"],
            "fields": self.document["components"]["schemas"]["BatchField"]["enum"],
        }
        values |= known
        assert name in values, f"add telling values for the option `{name}` of {route}"
        return values[name]


def answers(caller: Slotkeeper, server: str, calls: list[Call]) -> Iterator[tuple[Call, int, bytes]]:
    """The status, and the head and the body of each answer. An open stream counts as the marker `stream`."""
    context = ssl.create_default_context(cafile=caller.ca)
    connection = http.client.HTTPSConnection(server, timeout=PATIENCE_SECONDS, context=context)

    def attempt(call: Call) -> tuple[Call, int, bytes] | None:
        headers = {"Content-Type": "application/json", **dict(caller.opener.addheaders), **(STREAM if call.opens_stream else {})}
        try:
            connection.request(call.route.split()[0], call.path, call.body, headers)
            answer = connection.getresponse()
            body = marker("stream").encode() if answer.status == 101 else answer.read()
        except OSError:
            connection.close()
            raise
        if call.opens_stream:
            connection.close()

        # An overloaded or changing leader has not decided what the caller may see.
        is_undecided = answer.status in (429, 503, 504) and not LASTING_OUTAGES.match(call.path)
        return None if is_undecided else (call, answer.status, str(answer.getheaders()).encode() + body)

    with closing(connection):
        for call in calls:
            yield wait_for(str(call), lambda call=call: attempt(call), 60)
