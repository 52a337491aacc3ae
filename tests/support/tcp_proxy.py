"""A loopback TCP proxy that injects faults in front of a node or a database, and a fake DNS resolver."""

import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from tallymq._transport.dial import split_address


class HangUp(Exception):
    """Makes the proxy send a last reply to the client, and close the connection."""

    def __init__(self, reply: bytes = b"") -> None:
        self.reply = reply


class TcpProxy:
    """Forwards a port of 127.0.0.1 to `targets` (host:port) in round-robin. `accepted` counts its connections.

    `rewrite_reply` may change each chunk of bytes that a target sends. `intercept(connection, is_request, chunk)`
    returns what to forward in either direction. It may block its connection, or raise HangUp.
    """

    def __init__(self, *targets: str, port: int = 0, rewrite_reply: Callable[[bytes], bytes] = bytes) -> None:
        self._rewrite_reply = rewrite_reply
        self._targets = [split_address(target) for target in targets]
        self._listener = socket.create_server(("127.0.0.1", port))
        self.port = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"tally://{self.address}"
        self.accepted = 0
        self.intercept: Callable[[int, bool, bytes], bytes] = lambda _connection, _is_request, chunk: chunk
        self._clients: list[socket.socket] = []
        self._forgotten = 0
        self._stranded = 0
        self._is_muted = False
        self._mute_after = b""
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._accept)]

    def __enter__(self) -> TcpProxy:
        self._threads[0].start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def lead_to(self, *targets: str) -> None:
        """Forward new connections to other targets, as after a change of a name. Those that exist stay."""
        self._targets = [split_address(target) for target in targets]

    def forget(self) -> None:
        """Discard from now on whatever arrives on the connections that exist, without closing them."""
        self._forgotten = self.accepted

    def strand(self) -> None:
        """Like `forget`, but the targets never learn that their client has closed, as if its machine were gone."""
        self.forget()
        self._stranded = self._forgotten

    def mute(self, *, after: bytes = b"") -> None:
        """Discard all replies from now on, or once a request contains `after`. Requests still reach their targets."""
        self._mute_after, self._is_muted = after, not after

    def cut(self) -> None:
        """Close the connections that exist, and end `mute`. New connections work as usual."""
        self.forget()
        self._mute_after, self._is_muted = b"", False
        for client in self._clients[: self._forgotten]:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _readable(self, *ends: socket.socket) -> Iterator[socket.socket]:
        while not self._stopping.is_set():
            yield from select.select(ends, [], [], 0.05)[0]

    def _accept(self) -> None:
        for _ in self._readable(self._listener):
            near, _ = self._listener.accept()
            self._clients.append(near)
            self.accepted += 1
            self._threads.append(threading.Thread(target=self._forward, args=(near, self.accepted)))
            self._threads[-1].start()

    def _forward(self, near: socket.socket, number: int) -> None:
        with near, contextlib.suppress(OSError), socket.socket() as far:
            far.connect(self._targets[(number - 1) % len(self._targets)])
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for end in self._readable(near, far):
                if number <= self._stranded:
                    self._discard_until_closed(far)
                    return
                if not (data := end.recv(65_536)):
                    return
                # Read first: `cut` forgets a connection before it ends `mute`, so no muted reply slips through.
                is_muted = self._is_muted
                if number <= self._forgotten:
                    continue
                try:
                    data = self.intercept(number, end is near, data)
                except HangUp as hang_up:
                    near.sendall(hang_up.reply)
                    return
                if end is near:
                    if self._mute_after and self._mute_after in data:
                        self._is_muted = True
                    far.sendall(data)
                elif not is_muted:
                    near.sendall(self._rewrite_reply(data))

    def _discard_until_closed(self, end: socket.socket) -> None:
        for _ in self._readable(end):
            if not end.recv(65_536):
                return


def serve_name(monkeypatch: pytest.MonkeyPatch, name: str, answer: Callable[[int], list[str]]) -> None:
    """Make `name` resolve to the IP addresses that `answer(family)` returns. It may also block or raise."""
    real = socket.getaddrinfo

    def getaddrinfo(host, port, family=0, *others, **options):
        if host != name:
            return real(host, port, family, *others, **options)
        return [entry for ip in answer(family) for entry in real(ip, port, type=socket.SOCK_STREAM)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
