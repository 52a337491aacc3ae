"""Finds and closes the connections that gRPC has accepted. grpcio offers neither, so this goes by the open files."""

import os
import socket
import stat
import sys
from collections.abc import Collection, Container, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import unquote

from tallymq.service.config.addresses import ANYWHERE

_OPEN_FILES = "/dev/fd"
_BYTES_RECEIVED = slice(128, 136)
"""Where Linux's `struct tcp_info` has `tcpi_bytes_received`."""


class ListenAddress(NamedTuple):
    """Where gRPC accepts connections. Another listener may have the same port on another host."""

    hosts: frozenset[str]
    port: int

    def has_accepted(self, host: str, port: int) -> bool:
        """Return whether a socket with this local address is one of its connections."""
        return port == self.port and not self.hosts.isdisjoint((_host_text(host), *ANYWHERE))


def listener_at(host: str, port: int) -> ListenAddress:
    """Resolve a listening address. It may block. A name that only gRPC can resolve matches no socket."""
    try:
        found = socket.getaddrinfo(host or None, port, flags=socket.AI_PASSIVE)
    except OSError:
        found = []
    return ListenAddress(frozenset(_host_text(str(address[0])) for *_, address in found), port)


@lru_cache(16_384)
def address_of_peer(peer: str) -> str:
    """Return HOST:PORT for gRPC's name of a peer, such as ipv4:10.0.0.1:5000 or ipv6:%5B::1%5D:5000."""
    host, _, port = unquote(peer).partition(":")[2].rpartition(":")
    return address_text(host.strip("[]"), port)


def address_text(host: str, port: int | str) -> str:
    """Return HOST:PORT, in the same form whether or not an IPv4 client reached an IPv6 socket."""
    host = _host_text(host)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _host_text(host: str) -> str:
    return host.partition("%")[0].removeprefix("::ffff:" if "." in host else "")


def open_file_count() -> int:
    """Return how many files this process has open, which bounds its connections."""
    return len(os.listdir(_OPEN_FILES))


def scan(listeners: Collection[ListenAddress], closing: Container[str] = ()) -> dict[str, ListenAddress]:
    """Return the listener of each connection to these, by the client's address, and shut down `closing`.

    It takes a few system calls for each open file, so run it in a thread. gRPC takes a shutdown for a lost client.
    """
    found = {}
    for address, listener, opened in _accepted(listeners):
        if address in closing:
            with suppress(OSError):
                opened.shutdown(socket.SHUT_RDWR)
        else:
            found[address] = listener
    return found


def received_bytes(listeners: Collection[ListenAddress]) -> dict[str, int]:
    """Return all that has arrived on each connection, by the client's address. Linux only; run it in a thread."""
    found = {}
    for address, _, opened in _accepted(listeners):
        with suppress(OSError, AttributeError):
            info = opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_RECEIVED.stop)
            found[address] = int.from_bytes(info[_BYTES_RECEIVED], sys.byteorder)
    return found


def _accepted(listeners: Collection[ListenAddress]) -> Iterator[tuple[str, ListenAddress, socket.socket]]:
    for number in map(int, os.listdir(_OPEN_FILES)):
        with suppress(OSError):
            if not stat.S_ISSOCK(os.fstat(number).st_mode):
                continue
            # A duplicate stays the same socket even if its owner closes the number and it is reused.
            duplicate = os.dup(number)
            try:
                opened = socket.socket(fileno=duplicate)
            except OSError:
                os.close(duplicate)
                raise
            with opened:
                if opened.family not in (socket.AF_INET, socket.AF_INET6):
                    continue
                local = opened.getsockname()[:2]
                if listener := next((each for each in listeners if each.has_accepted(*local)), None):
                    yield address_text(*opened.getpeername()[:2]), listener, opened
