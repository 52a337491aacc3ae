"""`tallymq worker`: runs the consumers of a client in the user's code."""

import inspect
import logging
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from tallymq._base.process_one import exit_on_sigterm
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.listening import listening

if TYPE_CHECKING:
    from tallymq._runtime.registry import Registry
    from tallymq.aio import AsyncTally
    from tallymq.client import Tally

LOG_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


@click.command(
    cls=Command,
    examples=(
        "tallymq worker bank.consumers:tally",
        "tallymq worker consumers.py --topic transfers",
        "tallymq worker bank:create_client --listen-http 127.0.0.1:7074",
    ),
)
@click.argument("target")
@click.option("--topic", "topics", multiple=True, help="Run only the consumers of this topic; may be repeated.")
@click.option("--group", "groups", multiple=True, help="Run only the consumers of this group; may be repeated.")
@click.option("--listen-http", default="", metavar="HOST:PORT", help="Serve /health, /ready and /metrics there.")
@pass_run
def worker(run: Run, target: str, topics: Sequence[str], groups: Sequence[str], listen_http: str) -> None:
    """Run the consumers of your Python program until SIGTERM or Ctrl-C.

    TARGET is MODULE:NAME or FILE.py:NAME, where NAME (by default `tally`) is a Tally, an AsyncTally, or a function that
    returns one. Modules are looked up in the current directory first. The client connects as its own arguments say.
    At the end, running handlers get its shutdown_timeout_s to finish. With --listen-http, a worker that starts during
    an outage waits for the broker instead of exiting.
    """
    exit_on_sigterm()
    # The other commands start faster without the SDK.
    import asyncio

    from tallymq._base.callables import finish
    from tallymq.aio import AsyncTally
    from tallymq.cli.loading import describe, load, users_code
    from tallymq.client import Tally

    if given := sorted(run.flags.keys() - {"output"}):
        raise click.UsageError(f"--{given[0].replace('_', '-')} does not apply: the client in TARGET has its own.")
    client = load(target)
    # An async factory may create pools, so it runs on the same loop as the client.
    runner = asyncio.Runner()
    try:
        if inspect.isawaitable(client):
            with users_code(f"{target} failed."):
                client = runner.run(finish(client))
        if not isinstance(client, Tally | AsyncTally):
            raise Failure(Exit.USAGE, f"The result of {target} is {describe(client)}, not a Tally or an AsyncTally.")
        _select(client, target, topics, groups)
        # This does nothing if the program has set up logging.
        logging.basicConfig(format=LOG_FORMAT)
        for spec in client.consumers:
            run.printer.say(f"{spec.topic}: group {spec.group}, {spec.concurrency} at once")
        with listening(listen_http) as listener, suppress(KeyboardInterrupt):
            if isinstance(client, Tally):
                _run_blocking(client, listener, run.printer.say)
            else:
                runner.run(_run_async(client, listener, run.printer.say))
    finally:
        runner.close()


def _run_blocking(client: Tally, listener: socket.socket | None, say: Callable[[str], None]) -> None:
    from tallymq._base import flows
    from tallymq._runtime.startup import wait_for_broker

    with client:
        if listener is not None:
            client._host.run(lambda runtime: runtime.serve_health(listener))
        if listener is None or flows.run(wait_for_broker(client.admin.list_groups, time.sleep, say)):
            client.run()


async def _run_async(client: AsyncTally, listener: socket.socket | None, say: Callable[[str], None]) -> None:
    import asyncio

    from tallymq._base import flows
    from tallymq._runtime.startup import wait_for_broker

    try:
        if listener is not None:
            await (await client._opened()).serve_health(listener)
        if listener is None or await flows.run_async(wait_for_broker(client.admin.list_groups, asyncio.sleep, say)):
            await client.run()
    finally:
        await client.close()


def _select(client: Registry, target: str, topics: Sequence[str], groups: Sequence[str]) -> None:
    """Keep the consumers that were asked for. Raises Failure if the worker would have nothing to do."""
    known = ", ".join(f"{spec.topic} (group {spec.group})" for spec in client.consumers)
    if not known and client.checker is None and not client.functions:
        hint = "Import the modules that have its @consumer functions."
        raise Failure(Exit.USAGE, f"{target} has no consumers and answers no checks.", hint=hint)
    kept = [
        spec
        for spec in client.consumers
        if (not topics or spec.topic in topics) and (not groups or spec.group in groups)
    ]
    unused = ({*topics} - {spec.topic for spec in kept}) | ({*groups} - {spec.group for spec in kept})
    if unused:
        raise Failure(
            Exit.USAGE, f"No consumer matches {', '.join(sorted(unused))}.", hint=f"It has: {known or 'none'}."
        )
    client.consumers[:] = kept
