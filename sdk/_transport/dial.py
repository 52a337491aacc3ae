"""From host:port to a connection: resolves the name off the event loop and races its addresses."""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from itertools import zip_longest
from typing import Any

RESOLVE_TIMEOUT_S = 15.0
"""How long one connection attempt waits for the resolver. The lookup continues, and the next attempt uses it."""
SLOW_LOOKUP_S = 1.0
"""After this long, use the previous addresses, or query IPv4 and IPv6 separately."""
CONNECT_TIMEOUT_S = 5.0
"""For one IP address, including its handshakes."""
HEAD_START_S = 0.25
"""How long an IP address is tried before the next one is tried too."""
ADDRESSES_MAX = 32
FORWARD_AFTER_S = 1.0
"""How long an advertised address may stay silent before a client falls back to forwarding."""

ADVERTISE_HINT = "If that node is running, set its `advertise` to an address that this client can reach."


def split_address(address: str) -> tuple[str, int]:
    """Return the host, without brackets, and the port of host:port."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def without_wildcard(advertised: str, answered: str) -> str:
    """Replace the host 0.0.0.0 or [::], if a node advertises it, by the host of the address that answered."""
    host, _, port = advertised.rpartition(":")
    ip = ip_of(host.strip("[]"))
    return f"{answered.rpartition(':')[0]}:{port}" if ip is not None and ip.is_unspecified else advertised


def ip_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the address that a host is written as, or None for a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


class Resolver:
    """Resolves one host name, on at most three daemon threads.

    The loop's executor is not used: getaddrinfo cannot be interrupted, so a hanging lookup would take a thread from the
    application and delay its exit.
    """

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._lookups: dict[int, Future[list[str]]] = {}
        self._previous: list[str] = []
        self._passed_over: list[str] = []
        """The addresses of servers that were of no use, the latest last."""

    def pass_over(self, ip: str) -> None:
        """Try this address after the others of its family."""
        self.restore(ip)
        self._passed_over = [*self._passed_over, ip][-ADDRESSES_MAX:]

    def restore(self, ip: str) -> None:
        """Undo `pass_over`."""
        self._passed_over = [each for each in self._passed_over if each != ip]

    async def resolve(self) -> list[str]:
        """Return the IP addresses to try, in order. Raises OSError."""
        ips = await self._find()
        ranks = {ip: rank for rank, ip in enumerate(self._passed_over)}
        return _interleaved(sorted(ips, key=lambda ip: ranks.get(ip, -1)))

    async def _find(self) -> list[str]:
        if ip_of(self._host) is not None:
            return [self._host]
        both = self._start(socket.AF_UNSPEC)
        if found := await _first_result([both], SLOW_LOOKUP_S) or self._previous:
            return found
        # Some name servers drop or fail the queries of one address family, which spoils the combined lookup.
        if found := await _first_result(
            [both, self._start(socket.AF_INET), self._start(socket.AF_INET6)], RESOLVE_TIMEOUT_S
        ):
            return found
        error = both.exception() if both.done() else "the name server does not answer"
        raise OSError(f"the name cannot be resolved ({getattr(error, 'strerror', None) or error})")

    def _start(self, family: int) -> Future[list[str]]:
        """Return the running lookup for this address family, starting one if there is none."""
        lookup = self._lookups.get(family)
        if lookup is None or lookup.done():
            lookup = Future()
            try:
                threading.Thread(target=self._look_up, args=(family, lookup), name="tallymq-dns", daemon=True).start()
            except RuntimeError as error:
                # The process is out of threads, or exiting.
                lookup.set_exception(error)
            self._lookups[family] = lookup
        return lookup

    def _look_up(self, family: int, lookup: Future[list[str]]) -> None:
        try:
            found = _ips_of(socket.getaddrinfo(self._host, self._port, family, socket.SOCK_STREAM))
        except Exception as error:  # noqa: BLE001 - passed to the waiting caller; a malformed name is no OSError
            if family == socket.AF_UNSPEC and getattr(error, "errno", None) == socket.EAI_NONAME:
                # The name was removed, so its addresses may belong to another service by now.
                self._previous = []
            lookup.set_exception(error)
        else:
            self._previous = found
            lookup.set_result(found)


def _ips_of(entries: Sequence[tuple[Any, ...]]) -> list[str]:
    """Return the distinct IP addresses of getaddrinfo's entries."""
    ips = []
    for family, *_, address in entries:
        has_scope = family == socket.AF_INET6 and address[3]
        ips.append(f"{address[0]}%{address[3]}" if has_scope else address[0])
    return list(dict.fromkeys(ips))


def _interleaved(ips: Sequence[str]) -> list[str]:
    """Return the IP addresses with the families alternating, as either may have no route."""
    by_family: dict[bool, list[str]] = {}
    for ip in ips:
        is_ipv6 = ":" in ip
        by_family.setdefault(is_ipv6, []).append(ip)
    return [ip for pair in zip_longest(*by_family.values()) for ip in pair if ip][:ADDRESSES_MAX]


async def _first_result(lookups: Sequence[Future[list[str]]], timeout_s: float) -> list[str]:
    """Return the addresses of the first lookup that succeeds; none if all fail or the time runs out."""
    loop = asyncio.get_running_loop()
    finished: asyncio.Queue[Future[list[str]]] = asyncio.Queue()

    def report(lookup: Future[list[str]]) -> None:
        # A lookup may outlive the loop.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(finished.put_nowait, lookup)

    for lookup in lookups:
        lookup.add_done_callback(report)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            for _ in lookups:
                lookup = await finished.get()
                if lookup.exception() is None and lookup.result():
                    return lookup.result()
    return []


async def connect_first[Connected](
    ips: Sequence[str],
    connect: Callable[[str], Coroutine[Any, Any, Connected]],
    discard: Callable[[Connected], object],
) -> Connected:
    """Race the IP addresses of one host, each for at most CONNECT_TIMEOUT_S."""

    async def attempt(ip: str) -> Connected:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            return await connect(ip)

    return await race(ips, attempt, HEAD_START_S, discard)


async def race[Connected](
    addresses: Sequence[str],
    attempt: Callable[[str], Coroutine[Any, Any, Connected]],
    head_start_s: float,
    discard: Callable[[Connected], object] = lambda _: None,
    late_head_start_s: float = 0.0,
) -> Connected:
    """Run `attempt` for each address, staggered, and return the first success. Later successes go to `discard`.

    While three or more attempts run, the head start is at least `late_head_start_s`. Raises the error of the last
    attempt to fail.
    """
    untried = deque(addresses)
    running: set[asyncio.Task[Connected]] = set()
    try:
        while True:
            if untried:
                running.add(asyncio.create_task(attempt(untried.popleft())))
            wait_s = head_start_s if len(running) < 3 else max(head_start_s, late_head_start_s)
            timeout_s = wait_s if untried else None
            done, _ = await asyncio.wait(running, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                running.remove(task)
                if task.exception() is None or not (running or untried):
                    return task.result()
    finally:
        for task in running:
            task.cancel()
            task.add_done_callback(lambda late: late.cancelled() or late.exception() or discard(late.result()))
        if running:
            await asyncio.wait(running)
