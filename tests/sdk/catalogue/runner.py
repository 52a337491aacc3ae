"""Runs a program for each line of JSON on stdin, and prints what was observed as a line of JSON.

It is a process of its own, so that it can have other drivers or the last release. It uses only the client's public
API, except in `lifting_lockouts`.
With the argument `bare` it cannot import the client, so the oracle is free of any process-wide patch.
After an empty line, the next program runs in a process that has had no transaction yet.
A line with the name of a tracing agent starts that agent.
"""

import asyncio
import contextlib
import faulthandler
import gc
import inspect
import json
import os
import re
import sys
import traceback
from functools import partial
from importlib import import_module
from unittest import mock

from django.test.utils import override_settings

from tests.sdk.catalogue import agents
from tests.sdk.catalogue.applications import STACKS, set_up_django
from tests.sdk.catalogue.bridge import blocking, spawn, unwrapped, wait
from tests.sdk.catalogue.generated import Generated, Interpreter

DEADLINE_S = 60
IDLE_S = 20
CHECK_ROUNDS = 5


def shown(value):
    return re.sub(r" at 0x[0-9a-f]+", "", repr(value))


class Run:
    """One program on one driver. Each mode is a method, which runs it `times` times and returns the connection."""

    def __init__(self, driver, program, app, times, client_options):
        self.driver, self.program, self.app, self.times = driver, program, app, times
        self.client_options = client_options
        self.client = contextlib.ExitStack()
        self.broker = None
        self.binds_sessions = False
        self.results, self.errors, self.listed = {}, [], []

    def call(self, number, db, publish):
        function = self.program.function
        self.results.pop(number, None)
        if inspect.iscoroutinefunction(function):
            self.results[number] = wait(function(unwrapped(db), partial(spawn, publish)))
        else:
            self.results[number] = function(db, publish)

    @contextlib.contextmanager
    def noting_errors(self):
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the test compares it
            self.errors.append(f"{type(error).__name__}: {error}")
            traceback.print_exc(limit=-12)

    def record(self, db, body):
        """Stand in for `publish` without the client: the database decides which messages survive."""
        if self.program.keeps_all:
            self.listed.append(body)
        else:
            self.app.execute(db, f"INSERT INTO sent (body) VALUES ('{body}')")

    def start_client(self, **options):
        tallymq = import_module("tallymq")
        self.broker = self.app.cleanup.enter_context(import_module("tallymq.memory").Broker())
        self.broker.create_topic("in", 1)
        self.broker.create_topic("out", 1)
        if self.driver.kind == "django":
            told = {"URL": self.broker.url, "GROUP": "bank"}
            told |= {name.upper(): value for name, value in self.client_options.items()}
            self.client.enter_context(override_settings(TALLYMQ=told))
            tally = import_module("tallymq.django").tally()
            self.client.callback(tally.consumers.clear)
        else:
            kind = tallymq.AsyncTally if self.driver.is_async else tallymq.Tally
            options |= self.client_options
            tally = blocking(kind(self.broker.url, group="bank", checker=self.app.checker(), **options))
        self.client.callback(tally.close)
        if self.binds_sessions:
            tally.bind(self.app.sessions)
        return tally

    def settle(self):
        """Wait for the handlers, and for the checks of any transaction that is still in doubt."""
        for _ in range(CHECK_ROUNDS):
            wait(self.broker.until_idle(IDLE_S)) if self.driver.is_async else self.broker.wait_until_idle(IDLE_S)
            if not self.broker.in_doubt():
                return
            self.broker.advance(60)
        raise TimeoutError("A transaction stays in doubt.")

    def bare(self):
        db = self.app.take()
        for number in range(self.times):
            with self.noting_errors(), self.app.committing(db):
                self.call(number, db, partial(self.record, db))
        return db

    def bare_calls(self, *, closes):
        """Like `bare`, but each call gets a new session, as a handler does. The program may close its connection."""
        db = None
        for number in range(self.times):
            if db is None or closes or self.driver.kind == "session":
                db = self.app.take()
            with contextlib.suppress(Exception) if closes else self.noting_errors(), self.app.committing(db):
                self.call(number, db, partial(self.record, db))

    def block(self):
        tally, db = self.start_client(), self.app.take()
        with self.noting_errors(), tally.transaction(db) as tx:
            publish = partial(tally.publish, db) if self.binds_sessions else tx.publish
            self.call(0, db, partial(publish, "out", key="k"))
        self.settle()
        return db

    def bound(self):
        self.binds_sessions = True
        tally = self.start_client()
        db = self.app.take()
        with self.noting_errors(), self.app.committing(db):
            self.call(0, db, lambda body: wait(tally.publish(db, "out", body, key="k")))
        self.settle()
        return db

    def atomic(self):
        self.start_client()
        module, db = import_module("tallymq.django"), self.app.take()
        with self.noting_errors(), module.atomic():
            self.call(0, db, partial(module.publish, "out", key="k"))
        self.settle()
        return db

    def handler(self, **options):
        tally = self.start_client(inbox=self.app.source())
        used = []

        def publish(db, body):
            if self.driver.kind == "django":
                import_module("tallymq.django").publish("out", body, key="k")
            else:
                wait(tally.publish(db, "out", body, key="k"))

        def handle(message, db):
            used.append(self.app.behind(db))
            try:
                self.call(message.json(), db, partial(publish, db))
            except Exception:
                traceback.print_exc(limit=-12)
                raise

        async def handle_async(message, db):
            await spawn(handle, message, blocking(db))

        # The messages are there before the consumer, so they arrive together.
        for number in range(self.times):
            wait(tally.publish("in", number))
        retry = import_module("tallymq").Retry(1)
        register = tally.consumer("in", group="bank", concurrency=1, retry=retry, **options)
        register(handle_async if self.driver.is_async else handle)
        with lifting_lockouts():
            tally.start()
            self.settle()
        self.errors += [each.reason for each in self.broker.dead_letters("in", "bank")]
        # The client may close the connection of a handler that failed.
        if used and used[-1] is not None and not self.errors:
            return used[-1]
        self.client.close()
        return self.app.take()

    def group(self):
        return self.handler(group_commit=self.times)

    def outcome(self):
        sent = [each.body.decode() for each in self.broker.messages("out")] if self.broker else []
        results = [shown(self.results[number]) for number in sorted(self.results)]
        return {"errors": self.errors, "results": results, "messages": sent + self.listed}


@contextlib.contextmanager
def lifting_lockouts():
    """At the end, free the connections that idle workers keep to themselves, as their next transaction would."""
    made = []
    # On the bare driver there is no such class.
    kind = getattr(sys.modules.get("tallymq._inbox.inbox"), "Lockout", None)

    def make(*arguments):
        made.append(kind(*arguments))
        return made[-1]

    with mock.patch("tallymq._inbox.inbox.Lockout", make) if kind else contextlib.nullcontext():
        yield
    for each in made:
        each.lift()


def observe(driver, program, url, mode, times, client_options):
    app = driver.application(driver, url, **program.options)
    run = Run(driver, program, app, times, client_options)
    with app.cleanup, run.client:
        db = getattr(run, mode)()
        try:
            state = {name: shown(value) for name, value in app.state(db).items()}
        except Exception as error:  # noqa: BLE001 - the test compares it
            state = {"unusable": shown(error)}
        return run.outcome() | {"state": state}


def observe_generated(driver, generated, url, mode, times, client_options):
    interpreter = Interpreter(generated)
    interpreter.app = app = driver.application(driver, url, **interpreter.program.options)
    app.on_take = interpreter.connected
    run = Run(driver, interpreter.program, app, times, client_options)
    run.binds_sessions = "events" in generated.listeners
    with app.cleanup, run.client:
        if mode == "bare":
            run.bare_calls(closes="close" in generated.steps)
        else:
            getattr(run, mode)()
        return run.outcome() | {"state": {}}


def main():
    if "bare" in sys.argv:
        sys.modules["tallymq"] = None
        set_up_django([])
        statements = dict.fromkeys(("sqlite", "postgresql", "mysql"), ())
    else:
        set_up_django(["tallymq.django"])
        import_module("tallymq.memory").Broker  # noqa: B018 - imported once for all children
        schema = import_module("tallymq.databases.schema")
        statements = {each: schema.statements(each) for each in ("sqlite", "postgresql", "mysql")}
    print(json.dumps(statements), flush=True)
    while os.fork():
        if os.wait()[1]:
            sys.exit(1)
    serve()


def serve():
    with asyncio.Runner() as loop:
        for line in sys.stdin:
            if not line.strip():
                print(flush=True)
                os._exit(0)
            if line.strip() in agents.AGENTS:
                agents.start(line.strip())
                print(flush=True)
                continue
            name, program, *others = json.loads(line)
            driver = STACKS[name]
            if isinstance(program, str):
                run = partial(observe, driver, driver.programs[program], *others)
            else:
                run = partial(observe_generated, driver, Generated(*program), *others)
            faulthandler.dump_traceback_later(DEADLINE_S, exit=True)
            try:
                seen = loop.run(spawn(run)) if driver.is_async else run()
            except Exception as error:  # noqa: BLE001 - the test shows it
                seen = {"crash": f"{type(error).__name__}: {error}"}
                traceback.print_exc(limit=-12)
            if "bare" in sys.argv and driver.dialect == "sqlite" and "close" in line:
                # SQLite keeps a closed connection's locks until its last cursor is gone.
                gc.collect()
            faulthandler.cancel_dump_traceback_later()
            print(json.dumps(seen), flush=True)
    os._exit(1)


if __name__ == "__main__":
    main()
