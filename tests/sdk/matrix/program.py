"""Runs one scenario for each line `[setup name, database URL]` on stdin, and prints what it saw as a line of JSON.

It is a program of its own because setups need different interpreters: a newer Python, or one without some driver.
The arguments are the modules to hide. The scenario is written once, as a coroutine that never suspends on a blocking
driver.
"""

import asyncio
import contextlib
import faulthandler
import json
import sys
import traceback
from functools import partial

from tallymq import AsyncTally, ConfigurationError, Retry, Tally
from tallymq._outbox import schedule
from tallymq.memory import Broker, SimulatedCrash
from tests.sdk.matrix.setups import SETUPS, done
from tests.support.waiting import wait_for

DEADLINE_S = 120
BINARY = bytes(range(256))
TAKE = "UPDATE account SET balance = balance - 100"
GIVE = "UPDATE account SET balance = balance + 1"


def finish(coroutine):
    """Runs a coroutine that never suspends, without an event loop: Django and Tally refuse to block one."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError("A blocking driver suspended.")


@contextlib.asynccontextmanager
async def entered(manager):
    async with contextlib.AsyncExitStack() as stack:
        is_async = hasattr(manager, "__aenter__")
        yield await stack.enter_async_context(manager) if is_async else stack.enter_context(manager)


class Scenario:
    def __init__(self, setup, app, broker):
        self.setup, self.app, self.broker = setup, app, broker
        self.levels = set()
        self.settings = set()
        self.attempts = []

    @contextlib.asynccontextmanager
    async def client(self, **options):
        app = self.app
        if app.django_alias:
            from django.test.utils import override_settings

            from tallymq.django import tally

            told = {"URL": self.broker.url, "GROUP": "a", "DATABASE": app.django_alias}
            with override_settings(TALLYMQ=told | {name.upper(): value for name, value in options.items()}):
                try:
                    yield tally()
                finally:
                    tally().close()
                    tally().consumers.clear()
                    sys.modules["tallymq.django.client"]._client = None
            return
        kind = AsyncTally if app.is_async else Tally
        made = kind(self.broker.url, group="a", checker=app.where, inbox=app.sessions or app.where, **options)
        try:
            if app.sessions is not None:
                made.bind(app.sessions)
            yield made
        finally:
            await done(made.close())

    @contextlib.asynccontextmanager
    async def connection(self):
        """Provide an application connection, and record its settings before and after use."""
        connection = await done(self.app.take())
        try:
            self.settings.add(repr(await done(self.app.settings(connection))))
            yield connection
        finally:
            self.settings.add(repr(await done(self.app.settings(connection))))
            await done(self.app.release(connection))

    async def change(self, connection, sql):
        await self.app.run(connection, sql)
        if self.setup.isolation:
            self.levels.add(await self.app.run(connection, "SHOW transaction_isolation"))

    async def transfer(self, tally, body, *, fails=False):
        """Takes 100 from the account and publishes `body` in the same transaction."""
        async with contextlib.AsyncExitStack() as stack:
            if self.app.sessions is not None:
                connection = await stack.enter_async_context(entered(self.app.sessions.begin()))
                await done(tally.publish(connection, "out", body, key="k"))
            elif self.app.django_alias:
                from tallymq.django import atomic, publish

                connection = await stack.enter_async_context(self.connection())
                stack.enter_context(atomic())
                publish("out", body, key="k")
            else:
                connection = await stack.enter_async_context(self.connection())
                (await stack.enter_async_context(entered(tally.transaction(connection)))).publish("out", body, key="k")
            await self.change(connection, TAKE)
            if fails:
                raise LookupError

    async def wait(self, what, condition, advance_s=0):
        """Wait for the condition. Whenever the client is idle, advance the broker's clock to trigger retries and
        checks.
        """

        def look():
            self.broker.wait_until_idle(DEADLINE_S)
            return condition() or self.broker.advance(advance_s)

        waiting = partial(wait_for, what, look, pause_s=0.005)
        await asyncio.to_thread(waiting) if self.app.is_async else waiting()

    async def produce(self, tally):
        await self.transfer(tally, b"committed")
        with contextlib.suppress(LookupError):
            await self.transfer(tally, b"raised", fails=True)
        for step in ("database_commit", "prepared"):
            self.broker.crash_after(step)
            with contextlib.suppress(SimulatedCrash):
                await self.transfer(tally, step.encode())
        await self.wait("the checks", lambda: not self.broker.in_doubt(), 7)

    async def credit(self, tally, message, db):
        await self.change(db, GIVE)
        tally.publish(db, "out", b"answer", key="k")
        with contextlib.suppress(LookupError):
            async with entered(tally.transaction(db)) as savepoint:
                savepoint.publish("out", b"withdrawn", key="k")
                await self.change(db, GIVE)
                raise LookupError
        self.attempts.append(message.attempt)
        if message.attempt == 1:
            raise LookupError("The first attempt fails.")

    async def run(self):
        async with self.connection():
            pass
        async with self.client() as tally:
            credit = partial(self.credit, tally)
            handler = credit if self.app.is_async else lambda message, db: finish(credit(message, db))
            retry = Retry(5, "10ms..10ms")
            tally.consumer("in", group="b", ordered="key", concurrency=2, retry=retry)(handler)
            await done(tally.start())
            await done(tally.publish("in", 1, key="k"))
            await self.wait("the second attempt", lambda: len(self.attempts) >= 2, 1)
            await self.produce(tally)
        async with self.client(fallback="outbox", fallback_after_s=0.05) as tally:
            await done(tally.start())
            with self.broker.unreachable():
                await self.transfer(tally, BINARY)
            await self.wait("the outbox", lambda: len(self.broker.messages("out")) >= 4)
        async with self.connection():
            pass
        return {
            "bodies": [message.body.hex() for message in self.broker.messages("out")],
            "attempts": self.attempts,
            "levels": sorted(self.levels),
            "settings": sorted(self.settings),
        }

    async def refusals(self):
        """Return the errors that a consumer and a producer get."""
        said = []
        async with self.client() as tally:

            async def handler(_message, _db):
                raise AssertionError

            tally.consumer("in", group="b")(handler if self.app.is_async else lambda _message, _db: None)
            for attempt in (tally.start, lambda: self.transfer(tally, b"refused")):
                try:
                    await done(attempt())
                except ConfigurationError as error:
                    said.append(str(error))
        return {"refusals": said}


async def observe(setup, url):
    with Broker() as broker:
        broker.create_topic("out", 1)
        broker.create_topic("in", 1, order="key")
        app = await done(setup.make(url))
        try:
            scenario = Scenario(setup, app, broker)
            return await (scenario.refusals() if setup.refused else scenario.run())
        finally:
            await done(app.close())


def main():
    sys.modules.update(dict.fromkeys(sys.argv[1:]))
    schedule.PAUSE_S = 0.01
    for line in sys.stdin:
        name, url = json.loads(line)
        faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
        run = asyncio.run if SETUPS[name].driver.is_async else finish
        try:
            seen = run(observe(SETUPS[name], url))
        except Exception:  # noqa: BLE001 - the test shows it
            seen = {"error": traceback.format_exc()}
        faulthandler.cancel_dump_traceback_later()
        print(json.dumps(seen), flush=True)


if __name__ == "__main__":
    main()
