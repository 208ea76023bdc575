"""An HTTP service that scores transactions for fraud. docs/guides/services.md runs it.

`POST /score` takes `{"amount": 900, "previous_amount": 0.5}`, and answers `{"score": 0.85, "block": true}`.
"""

import json
import math
import os
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# A wrong value ends the process before it listens, so the cluster rolls the update back.
THRESHOLD = float(os.environ["THRESHOLD"])
BODY_BYTES_MAX = 65_536


def score(amount: float, previous_amount: float) -> float:
    """A stand-in for a model. As in examples/fraud, a large payment after a tiny one is suspect."""
    if not all(math.isfinite(value) and value >= 0 for value in (amount, previous_amount)):
        raise ValueError("an amount must be a number from 0")

    odds = amount / 3_000
    if previous_amount < 1:
        odds *= 19
    return round(odds / (1 + odds), 2)


class Handler(BaseHTTPRequestHandler):
    timeout = 10

    def do_GET(self) -> None:
        if self.path == "/health":
            self.reply(HTTPStatus.OK, {})
        else:
            self.reply(HTTPStatus.NOT_FOUND, {"error": "no such path"})

    def do_POST(self) -> None:
        if self.path != "/score":
            self.reply(HTTPStatus.NOT_FOUND, {"error": "no such path"})
            return

        try:
            length = max(0, min(int(self.headers.get("Content-Length", 0)), BODY_BYTES_MAX))
            transaction = json.loads(self.rfile.read(length))
            result = score(transaction["amount"], transaction["previous_amount"])
        except (KeyError, OverflowError, TypeError, ValueError):
            self.reply(HTTPStatus.BAD_REQUEST, {"error": "send `amount` and `previous_amount`, as numbers from 0"})
            return

        self.reply(HTTPStatus.OK, {"score": result, "block": result >= THRESHOLD})

    def reply(self, status: HTTPStatus, answer: dict[str, object]) -> None:
        body = json.dumps(answer).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: object = "-", size: object = "-") -> None:
        """Logs nothing, because the agent's check would add a line every second."""


class Server(ThreadingHTTPServer):
    # The default of 5 delays connections in a burst.
    request_queue_size = 128


if __name__ == "__main__":
    # The check and the clients use the machine's address, so loopback is not enough.
    with Server(("", int(os.environ["PORT"])), Handler) as server:
        print(f"listening on port {server.server_port}, with the threshold {THRESHOLD}", flush=True)
        server.serve_forever()
