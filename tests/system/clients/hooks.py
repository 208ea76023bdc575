"""Schemathesis loads these hooks. They keep each request short, and lead many requests to objects that exist."""

import re
import zlib

import schemathesis

# test_schemathesis.py creates a job, a queue, a TaskManager, an election and a schedule of this name.
EXISTING = "existing"
# A pipeline cannot have the id of a job.
EXISTING_PIPELINE = "pipeline"


@schemathesis.hook
def before_call(_context, case, _options):
    for members in (case.query, case.body):
        if isinstance(members, dict) and isinstance(members.get("wait"), str):
            members["wait"] = "10ms"

    # A read waits 10 s for a revision that does not come.
    if "min_revision" in case.query:
        case.query["min_revision"] = 1
    if case.path == "/v1/events":
        for members, name in ((case.query, "after"), (case.headers, "Last-Event-ID")):
            if name in members:
                members[name] = re.sub(r"^\s*\+?\d+", "1", str(members[name]))

    # Without `until`, the stream of events never ends. Without `after`, it has no event to check.
    if case.path == "/v1/events":
        case.query["until"] = 1
        case.query.setdefault("after", "earliest")

    for name, value in case.path_parameters.items():
        is_chosen = zlib.crc32(ascii(value).encode()) % 3 > 0
        if is_chosen and name in ("job_id", "name", "id") and case.method.upper() != "DELETE":
            case.path_parameters[name] = EXISTING
        if is_chosen and name == "pipeline_id":
            case.path_parameters[name] = EXISTING_PIPELINE
