#!/usr/bin/env python3
"""A receiver for `notify_url` that checks each notification's signature, and posts it to a chat webhook in Slack's format."""

import argparse
import hmac
import html
import json
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

BLOCK_LETTERS_MAX = 3000
SIGNATURE_AGE_MAX_SECONDS = 300


def chat_post(message: dict[str, Any]) -> dict[str, Any]:
    """Users' text is escaped and only in plain blocks, so it cannot mention anyone or disguise a link."""
    lines = [message["text"], *(f"{key}: {message[key]}" for key in ("name", "owner", "detail") if message[key])]
    text = html.escape("\n".join(" ".join(line.split()) for line in lines), quote=False)
    block = {"type": "section", "text": {"type": "plain_text", "text": text[:BLOCK_LETTERS_MAX], "emoji": False}}
    return {"text": message["text"], "mrkdwn": False, "blocks": [block]}


class Receiver(BaseHTTPRequestHandler):
    timeout = 10

    def do_POST(self) -> None:
        body = self.rfile.read(max(0, min(int(self.headers.get("Content-Length", 0)), 1 << 20)))
        if not self.is_signed(body):
            return self.reply(401, "the signature is wrong or too old")

        # The leader retries until it gets a 2xx status, so the answer waits for the chat's.
        post = json.dumps(chat_post(json.loads(body))).encode()
        try:
            urlopen(Request(chat_url, post, {"Content-Type": "application/json"}), timeout=20).close()
        except OSError as error:
            return self.reply(502, f"the chat has not taken the message: {error}")
        self.reply(200, "")

    def is_signed(self, body: bytes) -> bool:
        stamp, signature = self.headers.get("Slotkeeper-Timestamp", ""), self.headers.get("Slotkeeper-Signature", "")
        expected = "sha256=" + hmac.digest(secret, stamp.encode() + b"." + body, "sha256").hex()
        is_right = hmac.compare_digest(expected.encode(), signature.encode())
        return is_right and abs(time.time() - int(stamp)) <= SIGNATURE_AGE_MAX_SECONDS

    def reply(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=7481)
parser.add_argument("secret_file", type=Path, help="the servers' `notify_secret_file`")
parser.add_argument("url_file", type=Path, help="a file with the URL of the chat's webhook, which is a secret too")
args = parser.parse_args()
secret = args.secret_file.read_bytes().strip()
chat_url = args.url_file.read_text().strip()

server = ThreadingHTTPServer(("127.0.0.1", args.port), Receiver)
print("listening on port", server.server_port, flush=True)
server.serve_forever()
