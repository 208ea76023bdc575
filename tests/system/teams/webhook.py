"""An HTTP server that records what is posted to it. It can be down, slow or failing."""

import contextlib
import hashlib
import hmac
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import PATIENCE_SECONDS, free_ports, wait_for


class Webhook:
    """With a `secret`, it refuses a request whose signature is not as docs/guides/notifications.md describes it."""

    def __init__(self, secret=None):
        self.secret = secret
        (self.port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{self.port}/private-path"
        self.attempts, self.accepted = [], []
        self.status = 200
        self.answers = threading.Event()
        self.answers.set()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.answers.set()
        self.stop()

    def start(self):
        self.server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.webhook = self
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()

    @contextlib.contextmanager
    def down(self):
        self.stop()
        try:
            yield
        finally:
            self.start()

    @contextlib.contextmanager
    def hanging(self):
        """The requests of this time are never answered."""
        self.answers.clear()
        try:
            yield
        finally:
            self.answers.set()

    @contextlib.contextmanager
    def failing(self):
        self.status = 500
        try:
            yield
        finally:
            self.status = 200

    def is_signed(self, headers, body):
        stamp = headers["Slotkeeper-Timestamp"]
        digest = hmac.new(self.secret, f"{stamp}.".encode() + body, hashlib.sha256).hexdigest()
        return headers["Slotkeeper-Signature"] == f"sha256={digest}" and abs(time.time() - int(stamp)) < 300

    def messages_of(self, job):
        """The accepted notifications of a job, each once."""
        return list({message["id"]: message for message in self.accepted if message["job_id"] == job}.values())

    def wait_for(self, job, count=1):
        wait_for(f"the notifications of {job}", lambda: len(self.messages_of(job)) >= count)
        return self.messages_of(job)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        webhook = self.server.webhook
        body = self.rfile.read(int(self.headers["Content-Length"]))
        is_hanging = not webhook.answers.is_set()
        status = 401 if webhook.secret and not webhook.is_signed(self.headers, body) else webhook.status
        webhook.attempts.append(json.loads(body))
        if is_hanging:
            webhook.answers.wait(PATIENCE_SECONDS)
            return

        if status == 200:
            webhook.accepted.append(json.loads(body))
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass
