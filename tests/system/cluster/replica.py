"""A replica that answers each GET with its version. It ends at SIGTERM at once, without finishing a request.

VERSION is its version. With CRASHES it exits at once, and with START_SECONDS it listens only after that time.
Its status is STATUS, or 503 while the file OUTAGE exists, as when its database is down. LISTEN_ON replaces loopback.
"""

import os
import sys
import time
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer


class Replica(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = os.environ["VERSION"].encode()
        self.send_response(503 if os.path.exists(os.environ.get("OUTAGE", "")) else int(os.environ.get("STATUS", 200)))
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, *_: object) -> None:
        pass


if "CRASHES" in os.environ:
    sys.exit("the model is missing")

time.sleep(float(os.environ.get("START_SECONDS", 0)))
ThreadingTCPServer((os.environ.get("LISTEN_ON", "127.0.0.1"), int(os.environ["PORT"])), Replica).serve_forever()
