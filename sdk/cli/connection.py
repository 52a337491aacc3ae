"""The CLI's connection: picks a server, follows redirects or falls back to forwarding, and enforces the timeout."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, TypeAlias, TypeVar
from urllib.parse import quote

import grpc

from tallymq._base.credential import CredentialSource, local_only
from tallymq._base.settings import Forwarding
from tallymq._transport.dial import (
    ADVERTISE_HINT,
    FORWARD_AFTER_S,
    Resolver,
    connect_first,
    split_address,
    without_wildcard,
)
from tallymq._transport.identity import is_same_process
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, failure_of_call, usage_errors
from tallymq.exceptions import ConfigurationError
from tallymq.proto import CLUSTER_KEY, FORWARD_KEY, FORWARD_TO_LEADER, FORWARD_TO_NODE
from tallymq.proto.admin_pb2 import GetNodeReply, GetNodeRequest
from tallymq.proto.admin_pb2_grpc import AdminStub
from tallymq.proto.credentials import AUTHORIZATION_KEY
from tallymq.proto.messaging_pb2 import RouteRequest
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.proto.refusals import Error

Request = TypeVar("Request")
Reply = TypeVar("Reply")
Metadata = tuple[tuple[str, str], ...]

HOPS_MAX = 8
"""Redirects per request, so that two nodes that name each other cannot cause an endless loop."""

ANSWER_S = 0.25
"""After a rejection, retry only if this much time, or a quarter of the timeout, is left."""
ELECTION_PAUSE_S = 0.25
"""Pause while there is no leader; an election takes about a second."""

CONNECT_TIMEOUT_S = 5.0
"""How long to wait for one server before the next is asked."""
IDLE_S = 5.0
"""A connection that was unused for longer, as during a prompt, is replaced: a proxy may have dropped it silently."""
FORWARDING_S = 30.0
"""After a fallback, a command that runs for this long tries the leader's address again."""
PING_MS = 10_000
"""Ping after this long without an answer to a call, and wait as long for the ping's answer."""

NAMESAKE = "a node of another cluster with the same names answers at {address}"

_CHANNEL_OPTIONS = (
    # A cluster is addressed directly, never through an HTTP proxy.
    ("grpc.enable_http_proxy", 0),
    # Enough for a reply with the largest batch.
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
    ("grpc.keepalive_time_ms", PING_MS),
    ("grpc.keepalive_timeout_ms", PING_MS),
    ("grpc.http2.ping_timeout_ms", PING_MS),
    # Otherwise a new channel may reuse the dead connection of an old one.
    ("grpc.use_local_subchannel_pool", 1),
)


@dataclass(frozen=True)
class TlsSettings:
    """Paths of PEM files. `certificate` and `key` are given together, or neither."""

    ca: Path
    certificate: Path | None = None
    key: Path | None = None

    def credentials(self) -> grpc.ChannelCredentials:
        """Read the files. Raises a usage failure that names the file which cannot be read."""
        return grpc.ssl_channel_credentials(
            root_certificates=_file_bytes(self.ca),
            private_key=_file_bytes(self.key) if self.key else None,
            certificate_chain=_file_bytes(self.certificate) if self.certificate else None,
        )


def _file_bytes(path: Path) -> bytes:
    try:
        found = path.read_bytes()
    except OSError as error:
        raise Failure(Exit.USAGE, f"{path} cannot be read: {error.strerror}.") from error
    if b"-----BEGIN " not in found:
        raise Failure(Exit.USAGE, f"{path} is not a PEM file: it has neither a certificate nor a key.")
    return found


class Stubs:
    """The two services at one address, whose host resolves to `ips`. gRPC races those and keeps the first to answer."""

    def __init__(self, address: str, ips: list[str], credentials: grpc.ChannelCredentials | None) -> None:
        self.address = address
        self.used_s = time.monotonic()
        target = _target(ips, split_address(address)[1])
        # The server's certificate is checked against the authority.
        options = (*_CHANNEL_OPTIONS, ("grpc.default_authority", address))
        self.channel = (
            grpc.secure_channel(target, credentials, options=options)
            if credentials
            else grpc.insecure_channel(target, options=options)
        )
        self.admin = AdminStub(self.channel)
        self.messaging = MessagingStub(self.channel)

    def is_silent(self, timeout_s: float) -> bool:
        """Return whether a health check times out. Any other outcome is left for the real call to report."""
        try:
            self.channel.unary_unary("/grpc.health.v1.Health/Check", None, None)(b"", timeout=timeout_s)
        except grpc.RpcError as error:
            return error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        return False


def _target(ips: list[str], port: int) -> str:
    """Return the gRPC target for these IP addresses. A target has one address family, so a mix is written as IPv6."""
    if not any(":" in ip for ip in ips):
        return "ipv4:" + ",".join(f"{ip}:{port}" for ip in ips)
    return "ipv6:" + ",".join(f"[{quote(ip, safe=':') if ':' in ip else f'::ffff:{ip}'}]:{port}" for ip in ips)


@cache
def _resolver(address: str) -> Resolver:
    """One for each address, so that a command that runs for long shares slow lookups and keeps the last result."""
    return Resolver(*split_address(address))


def resolve(address: str, timeout_s: float) -> list[str]:
    """Return the IP addresses of host:port. Raises OSError."""
    try:
        return _run(_resolver(address).resolve(), timeout_s)
    except TimeoutError:
        raise OSError("the name server does not answer") from None


def check_accepts(ips: list[str], port: int, timeout_s: float) -> None:
    """Raise OSError unless one of the addresses accepts a connection.

    Asked before the first call to a server: what fails here certainly did not happen, and the system says why.
    """

    async def connect(ip: str) -> None:
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, ip, port)
        transport.close()

    _run(connect_first(ips, connect, lambda _: None), timeout_s)


def _run(work: Coroutine[Any, Any, Reply], timeout_s: float) -> Reply:
    async def limited() -> Reply:
        async with asyncio.timeout(timeout_s):
            return await work

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(limited())


Choose: TypeAlias = "Callable[[Stubs], grpc.UnaryUnaryMultiCallable[Request, Reply]]"
"""Picks a call: `lambda stubs: stubs.admin.GetTopic`."""


class Connection:
    """Tries one server after another until one answers. Each request has `timeout_ms` in total.

    `on_fallback(address, reason)` is called when a server begins to forward because the leader cannot be reached.
    """

    def __init__(
        self,
        servers: tuple[str, ...],
        tls: TlsSettings | None,
        timeout_ms: int,
        cluster: str,
        forwarding: Forwarding = "never",
        on_fallback: Callable[[str, str], None] | None = None,
        credential: CredentialSource | None = None,
    ) -> None:
        self.node = ""
        """If set, the node that is to answer Admin calls, whichever server receives them."""
        self._forwarding = forwarding
        self._on_fallback = on_fallback
        self._forwarding_until_s = math.inf if forwarding == "always" else -math.inf
        self.servers = servers
        self.timeout_ms = timeout_ms
        self.changing = False
        self._credentials = tls.credentials() if tls else None
        self._cluster = ((CLUSTER_KEY, cluster),) if cluster else ()
        self._credential = credential
        self.sends_secrets = credential is not None
        """If so, it connects without TLS only on loopback, also after a redirect."""
        with usage_errors():
            self._secret = credential.read() if credential else ""
        self._stubs: dict[str, Stubs] = {}
        self._last_good = servers[0]

    def close(self) -> None:
        """Close all channels."""
        for stubs in self._stubs.values():
            stubs.channel.close()
        self._stubs.clear()

    def read(self, choose: Choose[Request, Reply], request: Request) -> Reply:
        """Make a read-only call; `choose` picks the method. Raises Failure."""
        return self._ask(choose, request, writes=False)

    def write(self, choose: Choose[Request, Reply], request: Request) -> Reply:
        """Make an idempotent call that changes something. Raises Failure, which says whether it may have happened."""
        return self._ask(choose, request, writes=True)

    def why_unreachable(self, address: str) -> str:
        """Connect to an advertised address, giving up quickly. Return why that failed, or ""."""
        patience_s = min(FORWARD_AFTER_S, self.timeout_ms / 4000)
        deadline_s = time.monotonic() + patience_s
        reason = self._connect(address, lambda: max(0.001, deadline_s - time.monotonic()), checks_silence=True)
        return reason and f"{address} cannot be reached ({reason})"

    def _authorization(self) -> Metadata:
        """Read the credential again, for commands that run long. Keep the last one while its file is being written."""
        if self._credential is None:
            return ()
        with suppress(ConfigurationError):
            self._secret = self._credential.read()
        return ((AUTHORIZATION_KEY, "Bearer " + self._secret),)

    def _metadata(self) -> Metadata:
        always = self._cluster + self._authorization()
        if self.node:
            return (*always, (FORWARD_KEY, FORWARD_TO_NODE + self.node))
        is_forwarding = time.monotonic() < self._forwarding_until_s
        return (*always, (FORWARD_KEY, FORWARD_TO_LEADER)) if is_forwarding else always

    def _falls_back(self, address: str, leader_address: str, attempts: _Attempts) -> bool:
        """Vet a redirect from `address`. Start forwarding if the leader is not at its address and the server can."""
        is_vetted = leader_address != address and leader_address in self._stubs and leader_address not in self.servers
        if self._forwarding != "auto" or is_vetted or time.monotonic() < self._forwarding_until_s:
            return False
        try:
            route = self._stubs[address].messaging.Route(
                RouteRequest(), timeout=attempts.left_s() / 2, metadata=self._authorization()
            )
        except grpc.RpcError:
            return False
        names = [node.node for node in route.nodes if without_wildcard(node.client_address, address) == leader_address]
        reason = route.forwards and self._why_not_there(leader_address, route.cluster, names, address, attempts)
        if not reason:
            return False
        self._forwarding_until_s = time.monotonic() + FORWARDING_S
        if self._on_fallback is not None:
            self._on_fallback(address, reason)
        return True

    def _why_not_there(self, address: str, cluster: str, names: list[str], server: str, attempts: _Attempts) -> str:
        """Return why the address does not lead to the node that advertises it, one of `names`; "" if it does."""
        if len(names) > 1:
            return f"several nodes advertise {address}"
        if address not in self._stubs and (reason := self.why_unreachable(address)):
            return reason
        metadata = self._authorization()
        try:
            found = self._stubs[address].admin.GetNode(
                GetNodeRequest(), timeout=attempts.left_s() / 2, metadata=metadata
            )
        except grpc.RpcError as error:
            reason = f"{address} does not answer as a node ({error.code().name})"
        else:
            is_there = found.cluster == cluster and names in ([], [found.node.node])
            reason = "" if is_there else f"{found.node.node} of cluster {found.cluster} answers at {address}"
            timeout_s = min(FORWARD_AFTER_S, attempts.left_s() / 2)
            if is_there and _is_namesake(found, self._stubs[server], timeout_s, metadata):
                reason = NAMESAKE.format(address=address)
        if reason:
            self._stubs.pop(address).channel.close()
        return reason

    def _ask(self, choose: Choose[Request, Reply], request: Request, *, writes: bool) -> Reply:
        attempts = _Attempts(self.servers, self._last_good, self.timeout_ms, writes=writes)
        while (address := attempts.next_address()) is not None:
            if address in self._stubs and time.monotonic() - self._stubs[address].used_s > IDLE_S:
                self._stubs.pop(address).channel.close()
            is_reused = address in self._stubs
            if not is_reused and (
                reason := self._connect(address, attempts.patience_s, checks_silence=bool(attempts.to_ask))
            ):
                attempts.unreachable(address, reason)
                continue
            stubs = self._stubs[address]
            # Stays set if Ctrl-C interrupts the call, so that the message can say that the change may have happened.
            self.changing = writes
            try:
                reply = choose(stubs)(request, timeout=max(0.001, attempts.left_s()), metadata=self._metadata())
            except grpc.RpcError as error:
                self.changing = False
                failure = failure_of_call(error, address=address, writes=writes)
                if failure.retryable and not failure.code:
                    # The failure is gRPC's, not a node's: the connection may be dead, or the name may have moved.
                    self._stubs.pop(address).channel.close()
                    if is_reused:
                        attempts.to_ask.append(address)
                failure.leader_address = without_wildcard(failure.leader_address, address)
                if failure.leader_address and self._falls_back(address, failure.leader_address, attempts):
                    failure.leader_address = address
                attempts.failed(failure)
                continue
            finally:
                stubs.used_s = time.monotonic()
            self.changing = False
            self._last_good = address
            return reply
        raise attempts.failure()

    def _connect(self, address: str, patience_s: Callable[[], float], *, checks_silence: bool) -> str:
        """Open a channel to the address; return why that failed, or ""."""
        try:
            ips = resolve(address, patience_s())
            if self.sends_secrets and not self._credentials:
                ips = local_only(ips)
            check_accepts(ips, split_address(address)[1], min(CONNECT_TIMEOUT_S, patience_s()))
        except TimeoutError:
            return "no answer"
        except OSError as error:
            return (os.strerror(error.errno) if error.errno else str(error)).lower()
        stubs = Stubs(address, ips, self._credentials)
        # A server that accepts but stays silent must not use up the time of the others.
        if checks_silence and stubs.is_silent(patience_s()):
            stubs.channel.close()
            return "no answer"
        self._stubs[address] = stubs
        return ""


def _is_namesake(found: GetNodeReply, server: Stubs, timeout_s: float, authorization: Metadata) -> bool:
    """Return whether the node of this name in the server's cluster is another process than the one found."""
    metadata = (*authorization, (FORWARD_KEY, FORWARD_TO_NODE + found.node.node))
    try:
        expected = server.admin.GetNode(GetNodeRequest(), timeout=timeout_s, metadata=metadata)
    except grpc.RpcError:
        return False
    return not is_same_process(found.report, expected.report)


class _Attempts:
    """The state of one request: the servers still to try, and the failures so far."""

    def __init__(self, servers: tuple[str, ...], first: str, timeout_ms: int, *, writes: bool) -> None:
        self.servers = servers
        self.timeout_ms = timeout_ms
        self.writes = writes
        self.to_ask = [first, *(server for server in servers if server != first)]
        self.deadline_s = time.monotonic() + timeout_ms / 1000
        self.hops = 0
        self.maybe_done = False
        self.silent: dict[str, str] = {}
        self.last: Failure | None = None
        self.ended = False

    def left_s(self) -> float:
        return max(0.0, self.deadline_s - time.monotonic())

    def patience_s(self) -> float:
        """Return how long one step of connecting may take, leaving time for the servers that are still to be asked."""
        return min(CONNECT_TIMEOUT_S, self.left_s() / 2) if self.to_ask else self.left_s()

    def next_address(self) -> str | None:
        if not self.to_ask and not self.ended and self.last is not None and self.last.name == Error.NOT_LEADER:
            # An election is in progress, or not all nodes know its result: try them again while there is time.
            threading.Event().wait(min(ELECTION_PAUSE_S, self.left_s()))
            self.to_ask = [server for server in self.servers if server not in self.silent]
        # A rejection is definite; an attempt with no time for its answer would make the outcome unknown.
        least_s = 0.0 if self.last is None else min(ANSWER_S, self.timeout_ms / 4000)
        return self.to_ask.pop(0) if self.to_ask and not self.ended and self.left_s() > least_s else None

    def unreachable(self, address: str, reason: str) -> None:
        self.silent[address] = reason

    def failed(self, failure: Failure) -> None:
        self.last = failure
        self.maybe_done |= failure.definite is False
        if failure.name == Error.NOT_LEADER:
            self._follow(failure.leader_address)
        elif not self._should_try_next_node(failure):
            self.ended = True

    def _should_try_next_node(self, failure: Failure) -> bool:
        if failure.name == Error.BODY_DAMAGED:
            # Other nodes have their own replicas.
            return True
        # Overload is no better on another node, and an operator should see a full disk.
        is_node_local = failure.name in {
            Error.OVERLOADED,
            Error.DISK_FULL,
            Error.TOO_MANY_STREAMS,
            Error.QUOTA_EXCEEDED,
        }
        return failure.exit is Exit.UNAVAILABLE and failure.retryable and not is_node_local

    def _follow(self, leader_address: str) -> None:
        self.hops += 1
        if leader_address and leader_address not in self.silent and self.hops <= HOPS_MAX:
            self.to_ask = [leader_address, *(server for server in self.to_ask if server != leader_address)]

    def failure(self) -> Failure:
        """Return the failure to report when no attempt succeeded."""
        if self.last is None:
            return self._unreachable_failure()
        if self.maybe_done and self.last.definite:
            # An earlier attempt may have worked, whatever the last one said.
            self.last.definite = False
        if self.last.name == Error.NOT_LEADER and not self.last.leader_address:
            # The error's own hint is for clients that ask a single server once.
            waited = f"for {self.timeout_ms / 1000:g} s no server knew of one"
            self.last.message = f"There is no leader: {waited}. The last error: {self.last.message}"
            self.last.hint = (
                "A majority of the nodes must run and reach each other; see `tallymq cluster health`. "
                "If it is lost for good, run `tallymqd recover` on a survivor."
            )
        elif self.last.name == Error.NOT_LEADER and (reason := self.silent.get(self.last.leader_address)):
            self.last.message = f"The leader cannot be reached at {self.last.leader_address} ({reason})."
            self.last.hint = ADVERTISE_HINT
        return self.last

    def _unreachable_failure(self) -> Failure:
        asked = ", ".join(f"{address} ({reason})" for address, reason in self.silent.items())
        return Failure(
            exit=Exit.UNAVAILABLE,
            message=f"No server can be reached: {asked}.",
            name="UNAVAILABLE",
            hint="Is a node running there? Compare --server and the TLS options (--tls-ca).",
            definite=True if self.writes else None,
            retryable=True,
        )
