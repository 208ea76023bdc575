"""Runs a cell in a Jupyter server, as a browser does, and prints its output. Arguments: the port, the token, the cell."""

import json
import sys
import urllib.request

import websocket

port, token, cell = sys.argv[1:]
kernels = f"127.0.0.1:{port}/api/kernels"
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
kernel = json.load(opener.open(f"http://{kernels}?token={token}", b"{}", timeout=300))
channel = websocket.create_connection(f"ws://{kernels}/{kernel['id']}/channels?token={token}", timeout=300)
header = {"msg_id": "cell", "msg_type": "execute_request", "session": "test", "username": "", "version": "5.3"}
content = {"code": cell, "silent": False}
channel.send(json.dumps({"header": header, "parent_header": {}, "metadata": {}, "channel": "shell", "content": content}))
for message in map(json.loads, channel):
    if message["msg_type"] == "error":
        sys.exit("\n".join(message["content"]["traceback"]))
    if message["msg_type"] == "stream" and message["content"]["name"] == "stdout":
        print(message["content"]["text"], end="")
    if message["parent_header"].get("msg_id") == "cell" and message["content"].get("execution_state") == "idle":
        break
