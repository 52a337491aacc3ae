"""close() returns while the database gives no answer, whatever the client was doing in it."""

import asyncio
import contextlib
import threading
from dataclasses import replace

import pytest

from tallymq import Step
from tests.support.ports import free_port
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import publish
from tests.support.sdk.adapters import done
from tests.support.sdk.driver_params import adapter_params
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until

PATIENCE_S = 30
"""Far above the limit of a stop, for a busy machine. Without that limit, a stop outlasts the test."""
KITS = adapter_params(
    "psycopg2", "psycopg-async", "asyncpg", "aiomysql", "sqlalchemy-session-psycopg", "sqlalchemy-asyncsession-asyncpg"
)


class Link:
    """A way to the database that can hold back all requests, also those that log in."""

    def __init__(self, proxy):
        self.is_silent = False
        self.held = set()
        self.released = threading.Event()
        proxy.intercept = self._intercept

    def _intercept(self, connection, _is_request, chunk):
        if self.is_silent:
            self.held.add(connection)
            self.released.wait()
        return chunk


@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", ["half", "outbox"])
@pytest.mark.parametrize("is_reconnecting", [False, True], ids=["in a statement", "in a login"])
@pytest.mark.parametrize("name", KITS)
async def test_close_returns_in_the_silence(request, tmp_path, memory_broker, name, is_reconnecting, mode):
    bank = adapters.bank_of(request, tmp_path, name)
    with TcpProxy(f"127.0.0.1:{bank.port}") as proxy, contextlib.ExitStack() as cleanup:
        link = Link(proxy)
        cleanup.callback(link.released.set)
        kit = await adapters.make(name, replace(bank, port=proxy.port))
        options = {"group": "bank", "mode": mode, "shutdown_timeout_s": 1}
        tally = kit.client(memory_broker.url, checker=kit.where, inbox=kit.sessions or kit.where, **options)
        tally.consumer("transfers", group="bank", concurrency=2)(kit.handler(lambda _messages: None, batch=False))
        tally.saga("transfer", [Step("credits", group="bank")])
        if kit.sessions is not None:
            tally.bind(kit.sessions)
        await done(tally.start())
        await kit.transfer(tally)
        await until(lambda: bank.ask("SELECT 1 FROM tallymq_inbox"))
        if is_reconnecting:
            proxy.lead_to(f"127.0.0.1:{free_port()}")
            proxy.cut()
        else:
            link.is_silent = True
        for amount in range(4):
            await publish(kit, tally, amount)
        if is_reconnecting:
            await until(lambda: not tally.health().is_ready)
            link.is_silent = True
            proxy.lead_to(f"127.0.0.1:{bank.port}")
        await until(lambda: len(link.held) >= 2)

        closing = asyncio.ensure_future(tally.close() if kit.is_async else asyncio.to_thread(tally.close))
        await asyncio.wait([closing], timeout=PATIENCE_S)
        assert closing.done()
        closing.result()
    await kit.close()
