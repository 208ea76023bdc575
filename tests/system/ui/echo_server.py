"""Stands in for a JobManager's REST port: prints its port, and answers each request with what it has received."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        answer = json.dumps({"pid": os.getpid(), "path": self.path, "headers": dict(self.headers), "body": body}).encode()

        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(answer)))
        self.send_header("Set-Cookie", "from=flink")
        self.send_header("Access-Control-Allow-Origin", "*")
        self.end_headers()
        self.wfile.write(answer)

    do_POST = do_GET


with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
    print(server.server_port, flush=True)
    server.serve_forever()
