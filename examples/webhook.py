#!/usr/bin/env python3
"""A receiver for the provider `webhook` that runs each worker as a local process. For a cloud, replace `act`."""

import argparse
import hmac
import json
import os
import signal
import ssl
import subprocess
import tempfile
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import IO, Any

# By cluster and worker id. In a cloud, tags on the machines hold this, so that it survives a restart.
clusters: dict[str, dict[str, tuple[subprocess.Popen[bytes], IO[bytes]]]] = {}


def state(process: subprocess.Popen[bytes], stderr: IO[bytes]) -> dict[str, str]:
    if process.poll() is None:
        return {"state": "alive"}
    end = os.pread(stderr.fileno(), 500, max(0, stderr.seek(0, os.SEEK_END) - 500)).decode(errors="replace")
    return {"state": "failed", "cause": f"exit code {process.returncode}: {end}"}


def act(call: dict[str, Any]) -> dict[str, Any]:
    workers = clusters.setdefault(call["cluster"], {})
    if call["action"] == "start" and call["worker"]["worker_id"] not in workers:
        env, stderr = os.environ | call["worker"]["env"], tempfile.TemporaryFile()  # noqa: SIM115
        process = subprocess.Popen(args.command, env=env, stderr=stderr, start_new_session=True)
        workers[call["worker"]["worker_id"]] = process, stderr
    elif call["action"] == "stop" and call["worker_id"] in workers:
        process, _ = workers.pop(call["worker_id"])
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
        # The cluster starts a worker's tasks again once it is no longer listed, so it must have exited by then.
        try:
            process.wait(timeout=5)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    return {"workers": {name: state(*worker) for name, worker in workers.items()}}


class Receiver(BaseHTTPRequestHandler):
    timeout = 10

    def do_POST(self) -> None:
        body = self.rfile.read(max(0, min(int(self.headers.get("Content-Length", 0)), 1 << 20)))
        stamp, signature = self.headers.get("Slotkeeper-Timestamp", ""), self.headers.get("Slotkeeper-Signature", "")
        expected = "sha256=" + hmac.digest(secret, stamp.encode() + b"." + body, "sha256").hex()
        if not hmac.compare_digest(expected.encode(), signature.encode()) or abs(time.time() - int(stamp)) > 300:
            return self.reply(401, "the signature is wrong or too old")
        try:
            self.reply(200, json.dumps(act(json.loads(body))))
        except OSError as error:
            self.reply(500, str(error))

    def reply(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=7480)
parser.add_argument("--tls", metavar="PEM", help="a file with the key and the certificate")
parser.add_argument("secret_file", type=Path)
parser.add_argument("command", nargs="+", help="for example: slotkeeper agent")
args = parser.parse_args()
secret = args.secret_file.read_bytes().strip()
# It serves one request at a time, so two starts of one worker cannot both find it missing.
server = HTTPServer(("127.0.0.1", args.port), Receiver)
if args.tls:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(args.tls)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
print("listening on port", server.server_port, flush=True)
server.serve_forever()
