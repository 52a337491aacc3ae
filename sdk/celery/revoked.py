"""Gives a revoked or expired `InboxTask` the row of its message, so that a repair does not take it for lost."""

import asyncio
import logging
from typing import Any

from tallymq._db.access import opened
from tallymq._db.steps import Plain, Statement, begin
from tallymq._inbox.bound import without_set_config
from tallymq._inbox.rows import InboxRows
from tallymq._runtime import flows
from tallymq.celery.inbox import InboxTask
from tallymq.celery.options import options_of
from tallymq.celery.payloads import PLACE, Place
from tallymq.exceptions import TallyError

log = logging.getLogger("tallymq")

TIMEOUT_S = 5.0
"""The worker's main loop waits meanwhile."""


def note_revoked(sender: object, request: Any, **_others: object) -> None:  # noqa: ANN401 - Celery's Context
    """Receive `task_revoked`. It avoids the application's connections, which the pool's processes would inherit."""
    if not isinstance(sender, InboxTask) or (fields := (request.properties or {}).get(PLACE)) is None:
        return
    options, place = options_of(sender.app.conf.broker_transport_options), Place(*fields)
    if options.transactional is None:
        return
    client = options.transactional.client()

    def insert(dialect: str) -> Plain:
        yield from begin(dialect)
        yield from without_set_config(InboxRows(options.namespace).insert(dialect, [(place.inbox_id, place)]))
        yield Statement("COMMIT")

    async def run(_runtime: object) -> None:
        async with opened(client.checker) as database, asyncio.timeout(TIMEOUT_S):
            await database.run(insert)

    try:
        client._drive(flows.on_engine(run))
    except (TallyError, TimeoutError) as error:
        log.warning("Revoked task %s has no inbox row, so a repair would send it again: %r", request.id, error)
