"""Runs an administrative operation, which is written once as a coroutine, for either client."""

import asyncio
import functools
import inspect
from collections.abc import Callable, Coroutine, Iterable
from datetime import timedelta
from types import MethodType
from typing import TYPE_CHECKING, Any, Concatenate, cast, overload

from google.protobuf.message import Message as Protobuf

from tallymq._base.credential import check_local
from tallymq._base.settings import check_count as check_count
from tallymq._shared.cluster.survey import Survey
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import Channels
from tallymq._transport.servers import Servers
from tallymq.admin._nodes import PAGE, Nodes, path_of
from tallymq.exceptions import ClosedError, ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.parsing import RATE_MAX
from tallymq.types import Duration, duration_ms

if TYPE_CHECKING:
    from tallymq._base.flows import Flow

PagedRequest = (
    pb.BrowseDeadLettersRequest
    | pb.ListAuditRecordsRequest
    | pb.ListConnectionsRequest
    | pb.ListDelayedMessagesRequest
    | pb.ListTransactionsRequest
)
NamedRequest = pb.ListGroupsRequest | pb.ListTopicsRequest | pb.ListUsersRequest


class Caller:
    """The base of the admin classes. `drive` runs a flow, and `timeout` resolves a `timeout_s` argument."""

    _access: ClusterAccess
    """Set when an operation starts."""
    _surveyed: tuple[str, ...] = ()
    """The addresses of the nodes that the last survey named: any of them may be the last that answers."""

    def __init__(self, drive: Callable[[Flow[Any]], Any], timeout: Callable[[float | None], float]) -> None:
        self._drive = drive
        self._timeout = timeout

    def _run(self, start: Callable[[ClusterAccess], Coroutine[Any, Any, object]]) -> object:
        # Imported on use, because the command line needs no consumers or databases.
        from tallymq._runtime.flows import on_engine

        return self._drive(on_engine(lambda runtime: start(runtime.cluster)))

    async def _call[Reply: Protobuf](
        self, request: Protobuf, reply_type: type[Reply], timeout_s: float | None
    ) -> Reply:
        """Make the call that `request` is named after, at the node that can serve it. A lost call is repeated."""
        return await self._access.call(path_of(request), request, reply_type, self._timeout(timeout_s))

    async def _pages[Reply: Protobuf](
        self, request: PagedRequest, reply_type: type[Reply], field: str, limit: int, timeout_s: float | None
    ) -> list[Reply]:
        """Follow `next` until the replies have `limit` items in `field`, or the list ends."""
        replies: list[Reply] = []
        while limit > 0 and (request.after or not replies):
            request.limit = min(limit, PAGE)
            reply: Any = await self._call(request, reply_type, timeout_s)
            replies.append(reply)
            request.after, limit = reply.next, limit - len(getattr(reply, field))
        return replies

    async def _all_by_name(
        self, request: NamedRequest, reply_type: type[Protobuf], field: str, timeout_s: float | None
    ) -> list[Any]:
        """Return the items in `field` of all pages of a list that is sorted by name."""
        found: list[Any] = []
        while True:
            found += (page := getattr(await self._call(request, reply_type, timeout_s), field))
            if len(page) < request.limit:
                return found
            request.after = page[-1].name

    async def _call_with_secret[Reply: Protobuf](
        self, secret: str, request: Protobuf, reply_type: type[Reply], timeout_s: float | None
    ) -> Reply:
        """Like `_call`, but unless `secret` is empty only over TLS or loopback, also after a redirect."""
        settings = self._access.settings
        if not secret or settings.tls or self._access.channels.sends_secrets:
            return await self._call(request, reply_type, timeout_s)
        check_local(settings.addresses, "Pass tls= to the client.")
        channels = Channels(None, self._access.channels.cluster, settings.addresses)
        channels.sends_secrets = True
        servers = Servers(channels, settings.addresses, settings.forwarding)
        try:
            return await servers.call(path_of(request), request, reply_type, self._timeout(timeout_s))
        finally:
            await servers.close()
            await channels.disconnect()

    async def _pause(self, pause_s: float) -> None:
        await asyncio.sleep(pause_s)
        if self._access.closed:
            raise ClosedError("The client was closed.")

    def _nodes(self, timeout_s: float | None) -> Nodes:
        """Return the means to ask single nodes."""
        settings = self._access.settings
        if not settings.transport.has_nodes:
            raise ConfigurationError(
                "A broker in memory does not support calls to single nodes.", hint="Use a real node."
            )
        return Nodes(self._access.channels, settings.forwarding, self._timeout(timeout_s))

    async def _survey(self, timeout_s: float | None) -> Survey:
        """Ask every node about itself."""
        others = self._surveyed or sorted(self._access.routes.node_addresses())
        found = await self._nodes(timeout_s).survey(self._access.settings.addresses, others)
        # Hidden nodes cannot be reached at their addresses, and every call would wait for them.
        if not any(answer.forwarded_because for answer in found.answers):
            self._surveyed = tuple(sorted({status.client_address for status in found.addresses.values()} - {""}))
        return found


class Blocking(Caller):
    """Marks the class whose operations return their results."""


class Awaited(Caller):
    """Marks the class whose operations return coroutines."""


class operation[**Parameters, Result]:  # noqa: N801 - a decorator, like `property`
    """Turns a coroutine method into one that runs on the engine's loop: blocking for Tally, awaited for AsyncTally."""

    def __init__(self, method: Callable[Concatenate[Any, Parameters], Coroutine[Any, Any, Result]]) -> None:
        self._method = method

    @overload
    def __get__(self, caller: Blocking, owner: type) -> Callable[Parameters, Result]: ...

    @overload
    def __get__(self, caller: Awaited, owner: type) -> Callable[Parameters, Coroutine[Any, Any, Result]]: ...

    def __get__(self, caller: Caller | None, owner: type) -> Callable[..., Any]:
        @functools.wraps(self._method)
        def run(caller: Caller, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> object:
            def start(access: ClusterAccess) -> Coroutine[Any, Any, Result]:
                caller._access = access
                return self._method(caller, *args, **kwargs)

            return caller._run(start)

        if issubclass(owner, Awaited):
            # A framework runs any other function in a thread, and drops the coroutine that it returns.
            inspect.markcoroutinefunction(run)
        return run if caller is None else MethodType(run, caller)


def built[Reply: Protobuf, **Parameters](
    kind: Callable[Parameters, Reply], /, *args: Parameters.args, **fields: Parameters.kwargs
) -> Reply:
    """Return a protobuf message. Raises ConfigurationError for an argument that its field cannot hold."""
    for name, value in fields.items():
        try:
            cast("Callable[..., Reply]", kind)(**{name: value})
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"{name} is invalid: {error}.") from None
    return kind(*args, **fields)


def optional_ms(name: str, value: Duration | None) -> int | None:
    """Return the milliseconds of an optional `Duration` argument that may be zero. Raises ConfigurationError."""
    if value is None:
        return None
    return 0 if value in (timedelta(0), "0", "0s") else duration_ms(name, value)


def listed(value: str | Iterable[str]) -> list[str]:
    """Return the items of an argument that takes one string or several."""
    return [value] if isinstance(value, str) else list(value)


def set_limits(message: pb.UpdateTopicRequest | pb.GroupOptions, paused: bool | None, max_rate: int | None) -> None:
    """Validate and set the pause and the rate, if they are given."""
    if not isinstance(paused, bool | None):
        raise ConfigurationError(f"paused is True or False, not {paused!r}.")
    if paused is not None:
        message.paused = paused
    if max_rate is not None:
        check_count("max_rate", max_rate, 0, RATE_MAX)
        message.max_rate = max_rate
