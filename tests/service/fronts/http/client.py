"""HTTP clients for a node in the test's process."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
from yarl import URL

from tallymq.proto.refusals import BY_NAME
from tests.support.certificates import Authority
from tests.support.service.running import SECONDS, Running, running


class Reply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def problem(self) -> tuple[int, str]:
        """The status and name of a complete problem document."""
        assert self.headers["Content-Type"] == "application/problem+json", self
        found = json.loads(self.body)
        assert (found["status"], found["code"]) == (self.status, BY_NAME[found["name"]].code)
        assert all(found[key] for key in ("type", "title", "detail", "hint"))
        assert isinstance(found["definite"], bool)
        assert ("Retry-After" in self.headers) == found["retryable"]
        return self.status, found["name"]


class Http:
    """Sends requests given as "METHOD /path"."""

    def __init__(self, session: aiohttp.ClientSession, url: str, node: Running) -> None:
        self.url, self.node = url, node
        self.port = URL(url).port
        self._session = session

    async def send(self, line: str, url: str = "", **options: Any) -> Reply:
        method, path = line.split(" ", 1)
        async with self._session.request(method, URL((url or self.url) + path, encoded=True), **options) as reply:
            return Reply(reply.status, reply.headers, await reply.read())

    async def ok(self, line: str, **options: Any) -> Any:
        """Return the JSON of a successful call, or None if it has no content."""
        reply = await self.send(line, **options)
        assert reply.status in (200, 204), reply
        return json.loads(reply.body) if reply.status == 200 else None

    async def receive(self, query: str = "", topic: str = "orders") -> list[dict[str, Any]]:
        return (await self.ok(f"POST /v1/topics/{topic}/groups/billing/receive?{query}"))["messages"]


@asynccontextmanager
async def http_node(folder: Path, **options: str) -> AsyncIterator[Http]:
    async with (
        running(folder, instant=True, **options) as node,
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),
            timeout=aiohttp.ClientTimeout(total=SECONDS),
            skip_auto_headers=["Content-Type"],
        ) as session,
    ):
        yield Http(session, node.node.api_url, node)


async def exchange(port: int, request: bytes, tls: ssl.SSLContext | None = None, *, half_close: bool = False) -> bytes:
    """Send bytes, and return everything that arrives until the server closes."""
    async with asyncio.timeout(SECONDS):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
        writer.write(request)
        if half_close:
            writer.write_eof()
        try:
            return await reader.read()
        finally:
            writer.close()


def problem_in(response: bytes) -> tuple[int, str]:
    head, _, body = response.partition(b"\r\n\r\n")
    assert b"Content-Type: application/problem+json" in head, response
    return int(head.split()[1]), json.loads(body)["name"]


def tls_options(authority: Authority, *, requires_certificate: bool = False) -> dict[str, str]:
    files = authority.issue("node-1")
    options = {"server_certificate": str(files.certificate), "server_key": str(files.key)}
    required = {"client_ca": str(authority.path), "client_certificate_required": "true"}
    return options | (required if requires_certificate else {})


def client_tls(authority: Authority, name: str = "", issuer: Authority | None = None) -> ssl.SSLContext:
    """Trust `authority`, and present a certificate for `name` from it or from another issuer."""
    context = ssl.create_default_context(cafile=authority.path)
    if name:
        files = (issuer or authority).issue(name)
        context.load_cert_chain(files.certificate, files.key)
    return context
