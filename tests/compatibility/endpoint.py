"""An HTTP endpoint for webhooks, on a thread, for tests without an event loop."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook

from tests.support.receiver import SECRET
from tests.support.waiting import wait_for


class Endpoint(ThreadingHTTPServer):
    """Keeps the events that are signed with SECRET, and answers checks with a commit."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        super().__init__((host, port), _Handler)
        self.address = f"{host}:{self.server_port}"
        self.requests: list[tuple[str, dict, dict]] = []

    def __enter__(self) -> "Endpoint":
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def events(self, path: str) -> list[dict]:
        return [event for at, _, event in self.requests if at == path]

    def first(self, path: str) -> tuple[dict, dict]:
        """Wait for a request to `path`, and return its headers and its event."""
        return wait_for(f"a request to {path}", lambda: [each[1:] for each in self.requests if each[0] == path])[0]


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.server.requests.append((self.path, headers, Webhook(SECRET).verify(body, headers)))
        answer = json.dumps({"decision": "commit"}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        pass
