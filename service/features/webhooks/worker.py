"""Runs the webhooks that the leader of shard 0 assigns to this node or gateway."""

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused, from_exception
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.webhooks.assignment import Assigner, Job, first_status
from tallymq.service.features.webhooks.checks import CheckCallback
from tallymq.service.features.webhooks.delivery import Delivery
from tallymq.service.features.webhooks.metrics import families
from tallymq.service.features.webhooks.model import Endpoint, HostedWebhook, log
from tallymq.service.features.webhooks.operations import OPERATIONS

HEARTBEAT_S = 0.5
HEARTBEAT_TIMEOUT_S = 2.0
ORPHANED_S = 30.0
"""Without an answer from the leader for this long, the webhooks stop: they may have been deleted or reassigned."""
RETRY_S = 1.0


class Worker:
    """`targets` is this server's allow-list, and `connect` returns a job's endpoint."""

    def __init__(self, core: Core, targets: tuple[str, ...], connect: Callable[[Job], Endpoint]) -> None:
        self._core = core
        self._targets = targets
        self._connect = connect
        # Gateways may share a name.
        self._id = f"{core.node} {secrets.token_hex(4)}"
        self._hosted: dict[str, HostedWebhook] = {}
        self._tasks = Tasks(_log_failure)
        self._webhook_tasks = Tasks(_log_failure)
        core.metrics.add_collector(lambda: families(list(self._hosted.values())))

    def start(self) -> None:
        """Begin to ask for webhooks."""
        self._tasks.start(self._follow_assignments())

    def drain(self) -> None:
        """Take no more work, and make the server's shutdown wait for the requests in flight."""
        if self._targets:
            self._targets = ()
            self._assign({})
            self._core.draining.wait_for(self._tasks.start(self._leave()))

    async def stop(self) -> None:
        """Abort the remaining requests."""
        for tasks in (self._tasks, self._webhook_tasks):
            tasks.cancel()
            await tasks.wait()

    async def _follow_assignments(self) -> None:
        answered_s = time.monotonic()
        while True:
            if (jobs := await self._heartbeat()) is not None:
                answered_s = time.monotonic()
                self._assign(jobs if self._targets else {})
            elif time.monotonic() - answered_s > ORPHANED_S:
                self._assign({})
            await asyncio.sleep(HEARTBEAT_S)

    async def _leave(self) -> None:
        await self._webhook_tasks.wait()
        await self._heartbeat()

    async def _heartbeat(self) -> dict[str, Job | None] | None:
        arguments = self._id, self._targets, {identifier: hosted.status for identifier, hosted in self._hosted.items()}
        jobs: dict[str, Job | None] | None = None
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(HEARTBEAT_TIMEOUT_S):
                call = self._core.forwarding.call.using(OPERATIONS)
                jobs = await call(Assigner.heartbeat, *arguments, holds_orphans=True)
        return jobs

    def _assign(self, jobs: dict[str, Job | None]) -> None:
        """Stop what is outdated and start what is new. A new revision starts once the old one has ended."""
        for identifier, hosted in self._hosted.items():
            if identifier not in jobs or jobs[identifier] is not None:
                hosted.end()
        for identifier, job in jobs.items():
            if job is not None and identifier not in self._hosted:
                hosted = HostedWebhook(job.webhook, self._connect(job), first_status(job.webhook, self._core.node))
                self._hosted[identifier] = hosted
                self._webhook_tasks.start(self._serve(hosted))

    async def _serve(self, hosted: HostedWebhook) -> None:
        try:
            if not hosted.webhook.disabled_ms and not hosted.webhook.is_orphaned:
                await self._send_until_stopped(hosted)
            await hosted.ending.wait()
        finally:
            del self._hosted[hosted.webhook.id]
            await hosted.endpoint.close()

    async def _send_until_stopped(self, hosted: HostedWebhook) -> None:
        with Tasks(_log_failure) as tasks:
            sender = (CheckCallback if hosted.webhook.checks else Delivery)(self._core.simple, hosted, tasks)
            serving = tasks.start(self._keep_serving(hosted, sender))
            await hosted.stopping.wait()
            serving.cancel()
            await tasks.wait()
            if isinstance(sender, Delivery):
                await sender.release_held()

    async def _keep_serving(self, hosted: HostedWebhook, sender: CheckCallback | Delivery) -> None:
        with self._core.connections.stream(hosted.principal, f"webhook {hosted.webhook.id}") as connection:
            while True:
                try:
                    # As for clients, no quota holds back decisions.
                    if not hosted.webhook.checks:
                        await connection.try_admit()
                        connection.check()
                    await sender.serve()
                except Exception as error:  # noqa: BLE001 - the status reports it
                    if not isinstance(error, Refused):
                        _log_failure(error)
                    refused = from_exception(error)
                    hosted.note_error(f"{refused.name}: {refused.message}")
                    hosted.set_state("blocked")
                await asyncio.sleep(RETRY_S)


def _log_failure(error: BaseException) -> None:
    log.error("webhook task failed", exc_info=error)
