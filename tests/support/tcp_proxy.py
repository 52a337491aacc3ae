"""A loopback TCP proxy that can black-hole its connections, and a fake DNS resolver."""

import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from tallymq._transport.dial import split_address


class TcpProxy:
    """Forwards a port of 127.0.0.1 to `targets` (host:port) in round-robin. `accepted` counts its connections."""

    def __init__(self, *targets: str, port: int = 0) -> None:
        self._targets = [split_address(target) for target in targets]
        self._listener = socket.create_server(("127.0.0.1", port))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.accepted = 0
        self._forgotten = 0
        self._is_muted = False
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._accept)]

    def __enter__(self) -> "TcpProxy":
        self._threads[0].start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def forget(self) -> None:
        """Discard from now on whatever arrives on the connections that exist, without closing them."""
        self._forgotten = self.accepted

    def mute(self) -> None:
        """Discard all replies from now on. Requests still reach their targets."""
        self._is_muted = True

    def _readable(self, *ends: socket.socket) -> Iterator[socket.socket]:
        while not self._stopping.is_set():
            yield from select.select(ends, [], [], 0.05)[0]

    def _accept(self) -> None:
        for _ in self._readable(self._listener):
            near, _ = self._listener.accept()
            self.accepted += 1
            self._threads.append(threading.Thread(target=self._forward, args=(near, self.accepted)))
            self._threads[-1].start()

    def _forward(self, near: socket.socket, number: int) -> None:
        with near, contextlib.suppress(OSError), socket.socket() as far:
            far.connect(self._targets[(number - 1) % len(self._targets)])
            for end in self._readable(near, far):
                if not (data := end.recv(65_536)):
                    return
                if number > self._forgotten and (end is near or not self._is_muted):
                    (far if end is near else near).sendall(data)


def serve_name(monkeypatch: pytest.MonkeyPatch, name: str, answer: Callable[[int], list[str]]) -> None:
    """Make `name` resolve to the IP addresses that `answer(family)` returns. It may also block or raise."""
    real = socket.getaddrinfo

    def getaddrinfo(host, port, family=0, *others, **options):
        if host != name:
            return real(host, port, family, *others, **options)
        return [entry for ip in answer(family) for entry in real(ip, port, type=socket.SOCK_STREAM)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
