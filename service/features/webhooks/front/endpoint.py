"""Sends the requests of one webhook, only to allowed addresses, and classifies the responses."""

import errno
import io
import math
import socket
import ssl
import time
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Literal

import aiohttp
from aiohttp.abc import AbstractResolver
from msgspec import Struct

from tallymq.proto.broker_logic.validation import DELAY_MS_MAX
from tallymq.service.config.allow_list import AllowList
from tallymq.service.core.errors import Refused, clipped
from tallymq.service.core.simple.model import Received, TransactionCheck
from tallymq.service.features.webhooks.assignment import Job
from tallymq.service.features.webhooks.front import events
from tallymq.service.features.webhooks.model import ERROR_BYTES_MAX, Outcome, Reply
from tallymq.service.features.webhooks.values import target_of
from tallymq.service.fronts.http.json_text import parse_json

RESPONSE_BYTES_MAX = 64 << 10
CONNECT_SHARE = 0.75
"""The part of the timeout in which to connect. It ends first, so that its expiry shows that nothing was sent."""
KEEP_ALIVE_S = 1.5
"""Below the idle timeout of common servers, which could otherwise close a connection under a new request."""
_UNAVAILABLE = frozenset({429, 502, 503, 504, 521, 522, 523, 524})
"""Cloudflare answers 521 to 524 where other proxies answer 502 or 504."""


class _Answer(Struct):
    decision: Literal["commit", "rollback", "unknown"]


class HttpEndpoint:
    """Has its own connections. It follows no redirect, uses no proxy, keeps no cookie and decompresses nothing."""

    def __init__(self, allowed: AllowList, tls: ssl.SSLContext, job: Job, resolver: AbstractResolver) -> None:
        self._allowed = allowed
        self._job = job
        self._host, self._port = target_of(job.webhook.url)
        timeout_s = job.webhook.timeout_ms / 1_000
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(
                ssl=tls, limit=0, keepalive_timeout=KEEP_ALIVE_S, resolver=resolver, socket_factory=self._open_socket
            ),
            timeout=aiohttp.ClientTimeout(total=timeout_s, connect=CONNECT_SHARE * timeout_s, ceil_threshold=math.inf),
            headers={"User-Agent": "TallyMQ", "Accept-Encoding": "identity"},
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
        )

    async def deliver(self, message: Received) -> Reply:
        """Send a message. Only the response's status and Retry-After count."""
        reply, _ = await self._post(*events.message_event(message))
        return reply

    async def ask(self, check: TransactionCheck) -> Reply:
        """Send a check. Only a complete 2xx response with an explicit decision decides."""
        reply, body = await self._post(*events.check_event(self._job.webhook.name, check))
        if reply.outcome is not Outcome.OK:
            return reply
        try:
            decision = parse_json(body, _Answer).decision
        except Refused:
            return Reply(Outcome.REJECTED, 'the answer is not {"decision": "commit"}, "rollback" or "unknown"')
        return Reply(Outcome.OK, commit=None if decision == "unknown" else decision == "commit")

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()

    def _open_socket(self, info: aiohttp.AddrInfoType) -> socket.socket:
        """Check the very address that is about to be dialed, so that no later DNS answer can replace it."""
        family, kind, protocol, _, (address, *_) = info
        if not self._allowed.allows_connection(self._host, address, self._port):
            raise PermissionError(errno.EACCES, f"the address {address} is not in webhook_targets")
        return socket.socket(family, kind, protocol)

    async def _post(self, identifier: str, event: bytes) -> tuple[Reply, bytes]:
        job, now_s = self._job, time.time()
        is_overlapping = job.previous_key and now_s * 1_000 < job.webhook.previous_until_ms
        keys = (job.key, job.previous_key) if is_overlapping else (job.key,)
        headers = events.signed_headers(identifier, event, keys, int(now_s))
        request = self._session.post(job.webhook.url, data=io.BytesIO(event), headers=headers, allow_redirects=False)
        try:
            async with request as response:
                return _reply_to(response), await _body_of(response)
        except (aiohttp.ClientError, OSError) as error:
            return _failure(error), b""


def retry_after_ms(header: str, now_s: float) -> int:
    """Return the wait that Retry-After asks for, in seconds or as a date, up to a day; 0 if it is invalid."""
    try:
        wait_s = float(header)
    except ValueError:
        try:
            date = parsedate_to_datetime(header)
        except ValueError, OverflowError:
            return 0
        wait_s = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now_s
    return math.ceil(min(wait_s * 1_000, DELAY_MS_MAX)) if wait_s > 0 else 0


def _reply_to(response: aiohttp.ClientResponse) -> Reply:
    if 200 <= response.status < 300:
        return Reply(Outcome.OK)
    return Reply(
        Outcome.UNAVAILABLE if response.status in _UNAVAILABLE else Outcome.REJECTED,
        f"HTTP {response.status}" + ("; redirects are not followed" if 300 <= response.status < 400 else ""),
        retry_after_ms(response.headers.get("Retry-After", ""), time.time()),
        is_gone=response.status == 410,
    )


async def _body_of(response: aiohttp.ClientResponse) -> bytes:
    """Return a response's body, or nothing if it is too large or incomplete."""
    body = bytearray()
    try:
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > RESPONSE_BYTES_MAX:
                return b""
    except aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError:
        return b""
    return bytes(body)


def _failure(error: Exception) -> Reply:
    """Describe an error without aiohttp's own text, which may quote the URL or the response."""
    if isinstance(error, aiohttp.ClientConnectorError):
        return Reply(Outcome.UNREACHABLE, clipped(f"cannot connect: {error.__cause__}", ERROR_BYTES_MAX))
    if isinstance(error, aiohttp.ConnectionTimeoutError):
        return Reply(Outcome.UNREACHABLE, "cannot connect: timed out")
    if isinstance(error, TimeoutError):
        return Reply(Outcome.UNAVAILABLE, "no response within the timeout")
    return Reply(Outcome.UNAVAILABLE, f"no valid response: {type(error).__name__}")
