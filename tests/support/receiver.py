"""An HTTP server, by default on loopback, that records the requests of webhooks."""

import base64
import inspect
import json
import socket
import time
from dataclasses import dataclass
from functools import cached_property

from aiohttp import web
from standardwebhooks import Webhook, WebhookVerificationError

SECRET, OTHER_SECRET = ("whsec_" + base64.b64encode(bytes([each]) * 32).decode() for each in (1, 2))


@dataclass
class Request:
    headers: dict
    body: bytes
    time_s: float
    raw: web.BaseRequest

    @property
    def id(self):
        return self.headers["webhook-id"]

    @cached_property
    def event(self):
        return json.loads(self.body)

    @property
    def data(self):
        return self.event["data"]

    def is_signed_by(self, secret):
        try:
            Webhook(secret).verify(self.body, self.headers)
        except WebhookVerificationError:
            return False
        return True


class Receiver:
    """`answer` returns a status or a response, and may be async. The port is reserved even while it does not listen."""

    def __init__(self, *, tls=None, listens=True, host="127.0.0.1"):
        self.requests = []
        self.answer = lambda _: 204
        self.in_flight = self.in_flight_max = 0
        self._tls, self._listens = tls, listens
        self._socket = socket.socket()
        self._socket.bind((host, 0))
        self.port = self._socket.getsockname()[1]
        self.address = f"{host}:{self.port}"
        self.url = f"{'https' if tls else 'http'}://{self.address}/hook?token=canary"
        server = web.Server(self._handle, handler_cancellation=True, access_log=None)
        self._runner = web.ServerRunner(server, shutdown_timeout=0.01)

    async def __aenter__(self):
        await self._runner.setup()
        if self._listens:
            await self.listen()
        return self

    async def __aexit__(self, *_):
        await self._runner.cleanup()
        self._socket.close()

    async def listen(self):
        await web.SockSite(self._runner, self._socket, ssl_context=self._tls).start()

    @property
    def data(self):
        return [each.data for each in self.requests]

    async def _handle(self, raw):
        if raw.headers.get("Expect") == "100-continue":
            await raw.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request = Request(dict(raw.headers), await raw.content.read(), time.monotonic(), raw)
        self.requests.append(request)
        self.in_flight += 1
        self.in_flight_max = max(self.in_flight_max, self.in_flight)
        try:
            answer = self.answer(request)
            answer = await answer if inspect.isawaitable(answer) else answer
        finally:
            self.in_flight -= 1
        return web.Response(status=answer) if isinstance(answer, int) else answer
