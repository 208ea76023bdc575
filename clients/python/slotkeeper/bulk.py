"""Sends many reads of the logs and files of one job in one request."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from .jobs import Jobs, job_path
from .keys import transfer_number
from .transport import Refused
from .values import given

# Seconds for which the leader waits for an agent, and an agent for more output.
ANSWER_TIMEOUT, LOG_WAIT = 5, 5
LOG_PIECE_BYTES, FILE_PIECE_BYTES = 256 << 10, 512 << 10
READS_PER_REQUEST = 256
# Keeps a request far below a server's limit, also when JSON escapes each character of its paths.
PATH_CHARACTERS_PER_REQUEST = 32 << 10
# The requests that are under way together if the server takes only single reads.
SINGLE_READS_AT_ONCE = 8
# The member of each part's answer that has bytes.
BYTES_MEMBER = {"logs": "data", "files": "content"}


class Read(NamedTuple):
    """`part` is "logs", "files" or "content", and `options` are the parameters of that route."""

    process: Mapping[str, Any]
    part: str
    options: Mapping[str, Any]


class Reads(Jobs):
    """A log's `data` and a listing's `content` are bytes in all answers."""

    def _read(self, process: Mapping[str, Any], part: str, **query: object) -> Any:
        below = f"/{quote(process['allocation_id'], safe='')}/{part}"
        texts = {name: str(value).lower() if isinstance(value, bool) else value for name, value in query.items()}
        answer = self._relayed(process["job_id"], below, task_manager_id=process["task_manager_id"], **texts)
        if member := BYTES_MEMBER.get(part):
            answer[member] = base64.b64decode(answer.get(member, ""))
        return answer

    def _relayed(self, job_id: str, below: str, **query: object) -> Any:
        path = f"{job_path(job_id)}/processes{below}?{urlencode(given(**query))}"
        return self._retry("GET", path, None, None, ANSWER_TIMEOUT + LOG_WAIT, transfer=transfer_number())

    def _read_all(self, reads: Sequence[Read]) -> Iterator[Any]:
        """The answer to each read, or its `Refused`. A request is sent only when its answers are needed."""
        done, has_route = 0, True
        while done < len(reads):
            try:
                send = self._read_together if has_route else self._read_singly
                answers = send(reads[done : done + READS_PER_REQUEST])
            except Refused as refusal:
                # A server of 0.7.0 takes only single reads.
                has_route = refusal.code != "not_found"
                answers = [refusal] if has_route else []

            for read, answer in zip(reads[done : done + len(answers)], answers):
                # A single read waits for an agent or a store that is away.
                may_pass = isinstance(answer, Refused) and answer.problem.get("retryable")
                yield self._read_or_refusal(read) if may_pass else answer
            done += len(answers)

    def _read_together(self, reads: Sequence[Read]) -> list[Any]:
        """Answers the first reads, at least one."""
        listed, path_characters = [], 0
        for process, part, options in reads:
            names = {"allocation_id": process["allocation_id"], "task_manager_id": process["task_manager_id"]}
            listed.append({**names, "part": part, **options})
            path_characters += len(options.get("path", ""))
            if path_characters >= PATH_CHARACTERS_PER_REQUEST:
                break

        path = f"{job_path(reads[0].process['job_id'])}/reads"
        body = self._retry("POST", path, {"reads": listed}, None, ANSWER_TIMEOUT + LOG_WAIT, transfer=transfer_number())
        try:
            answers = list(decode_answers(body))
        except (ValueError, AttributeError):
            answers = []
        if not 0 < len(answers) <= len(listed):
            raise Refused({"code": "unexpected_answer", "detail": "it does not answer the reads"})
        return answers

    def _read_singly(self, reads: Sequence[Read]) -> list[Any]:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(SINGLE_READS_AT_ONCE) as pool:
            return list(pool.map(self._read_or_refusal, reads[:SINGLE_READS_AT_ONCE]))

    def _read_or_refusal(self, read: Read) -> Any:
        try:
            return self._read(read.process, read.part, **read.options)
        except Refused as refusal:
            return refusal


def decode_answers(body: bytes) -> Iterator[Any]:
    """Each answer is a line with a number and JSON, and then that number of bytes."""
    end = 0
    while end < len(body):
        start = body.index(b"\n", end) + 1
        length, text = body[end:start].split(b" ", 1)
        end = start + int(length)
        if not start <= end <= len(body):
            raise ValueError("an answer is cut short")

        [(part, answer)] = json.loads(text).items()
        if part == "problem":
            yield Refused(answer)
        elif member := BYTES_MEMBER.get(part):
            yield {**answer, member: body[start:end]}
        else:
            yield body[start:end]
