"""An HTTP endpoint for webhooks, on a thread, for tests without an event loop."""

import errno
import json
import socket
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook

from tests.support.receiver import SECRET
from tests.support.waiting import wait_for


class Endpoint(ThreadingHTTPServer):
    """Keeps the events that are signed with SECRET, and answers checks with a commit."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        super().__init__((host, port), _Handler)
        self.address = f"{host}:{self.socket.getsockname()[1]}"
        self.requests: list[tuple[str, dict, dict]] = []

    def server_bind(self) -> None:
        """Wait for the port, so that tests which need the same one take turns."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

        def is_bound() -> bool:
            try:
                self.socket.bind(self.server_address)
                self.socket.listen()
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                return False
            return True

        wait_for(f"the address {self.server_address}", is_bound, timeout_s=600)

    def __enter__(self) -> Endpoint:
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
        # The library's `verify` rejects the time of a server whose clock is set back.
        sent = datetime.fromtimestamp(int(headers["webhook-timestamp"]), UTC)
        assert Webhook(SECRET).sign(headers["webhook-id"], sent, body.decode()) in headers["webhook-signature"].split()
        self.server.requests.append((self.path, headers, json.loads(body)))
        answer = json.dumps({"decision": "commit"}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        pass
