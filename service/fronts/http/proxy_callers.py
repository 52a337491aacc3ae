"""Tells the supervisor who its callers are, so that it can apply shares. It has no policy, so it asks a node."""

import hashlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from time import monotonic

import msgspec
from aiohttp import web

from tallymq.service.core.identity.standing import administers_cluster
from tallymq.service.fronts.http.guard import CALLER
from tallymq.txn.model.access import Grant

KNOWN_S = 10.0
KNOWN_MAX = 10_000


class ProxyCallers:
    """`ask` sends `GET /v1/auth` to a node with the credentials of a request."""

    def __init__(self, ask: Callable[[web.Request], Awaitable[web.Response]]) -> None:
        self._ask = ask
        self._known = OrderedDict[bytes, tuple[float, str, bool]]()

    async def name_of(self, request: web.Request) -> str | web.Response:
        """Return the caller's name, or the node's response if that rejects the credential. Raises Refused."""
        presented = request[CALLER], request.headers.getall("Authorization", ())
        key = hashlib.sha256(ascii(presented).encode()).digest()
        if (known := self._known.get(key)) and monotonic() < known[0]:
            return known[1]
        reply = await self._ask(request)
        if reply.status != HTTPStatus.OK or not isinstance(reply.body, bytes):
            return reply if reply.status == HTTPStatus.UNAUTHORIZED else ""
        status = msgspec.json.decode(reply.body)
        name = status.get("principal") or ""
        grants = [Grant(each["permission"], each["kind"], "") for each in status.get("grants") or ()]
        self._known.pop(key, None)
        self._known[key] = monotonic() + KNOWN_S, name, administers_cluster(name, grants)
        if len(self._known) > KNOWN_MAX:
            self._known.popitem(last=False)
        return name

    def is_administrator(self, name: str) -> bool:
        """Return whether a principal administers the whole cluster."""
        return any(is_administrator and known == name for _, known, is_administrator in self._known.values())
