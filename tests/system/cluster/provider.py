"""An identity provider that starts a device flow, and refuses its end with a quote of the request. The argument is the port."""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PORT = int(sys.argv[1])
ISSUER = f"http://127.0.0.1:{PORT}"


class Provider(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        endpoints = {"jwks_uri": "keys", "token_endpoint": "token", "device_authorization_endpoint": "device"}
        self.answer(200, {"issuer": ISSUER, **{name: f"{ISSUER}/{path}" for name, path in endpoints.items()}})

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["content-length"])).decode()
        if self.path == "/device":
            self.answer(200, {"device_code": "code", "user_code": "CODE", "verification_uri": ISSUER, "expires_in": 600})
        else:
            self.answer(400, {"error": "invalid_grant", "error_description": request})

    def answer(self, status: int, members: dict[str, object]) -> None:
        body = json.dumps(members).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", PORT), Provider).serve_forever()
