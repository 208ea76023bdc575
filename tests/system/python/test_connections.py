"""Which calls share a connection."""

import http.server
import json
import os
import pickle
import threading

import pytest
from slotkeeper import Client, Unavailable


@pytest.fixture
def address():
    """A server that answers with the path and the client's port."""
    over = threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            if self.path == "/slow":
                over.wait()
            body = json.dumps([self.path, self.client_address[1]]).encode()
            self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
            self.close_connection = self.path == "/last"

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        over.set()
        server.shutdown()


def test_calls_share_a_connection_until_the_server_closes_it(address):
    client = Client(address)
    ports = [client.request("GET", path)[1] for path in ("/", "/", "/last", "/")]
    assert ports[0] == ports[1] == ports[2] != ports[3]


def test_a_connection_with_an_overdue_answer_is_not_used_again(address):
    client = Client(address, 2)
    with pytest.raises(Unavailable):
        client.request("GET", "/slow")
    assert client.request("GET", "/next")[0] == "/next"


def test_a_copy_and_a_child_process_open_their_own(address):
    client = Client(address)
    first = client.request("GET", "/")
    assert pickle.loads(pickle.dumps(client)).request("GET", "/") != first

    if not (child := os.fork()):
        try:
            os._exit(client.request("GET", "/") == first)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert client.request("GET", "/") == first
