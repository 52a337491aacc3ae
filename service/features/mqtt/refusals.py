"""Tells operators of refused messages, since a device seldom can: MQTT 3.1.1 does not even give it the reason."""

import time
from contextlib import suppress

import structlog

from tallymq.service.core.api import Core
from tallymq.service.core.clients.refused_names import RefusedName, RefusedNames
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.calls import on_store
from tallymq.service.features.mqtt.store import MqttStore

REPEAT_MS = 60_000
"""How often a server reports one cause. A device may repeat its message every second, for months."""
NAME_LENGTH_MAX = 255

log = structlog.get_logger("tallymq.service.features.mqtt")


def is_final(refused: Refused) -> bool:
    """Return whether an error concerns one message or filter, so that a retry on a new connection would repeat it."""
    return refused.row.definite and not refused.row.retryable and refused.name != Error.UNAUTHENTICATED


class Refusals:
    """Logs the refusals of one node or gateway, and reports them to the metadata shard's leader, for health."""

    def __init__(self, core: Core, tasks: Tasks) -> None:
        self._core = core
        self._tasks = tasks
        self._reported = RefusedNames(REPEAT_MS)

    def note(self, user: str, client_id: str, name: str, error: Refused) -> None:
        """Report that a message or a will was refused, unless its cause was reported lately."""
        refused = RefusedName(name[:NAME_LENGTH_MAX], user, client_id, error.name, time.time_ns() // 1_000_000)
        if self._reported.add(refused):
            log.warning("refused an MQTT message", name=refused.name, user=user, client_id=client_id, reason=str(error))
            self._tasks.start(self._report(refused))

    async def _report(self, refused: RefusedName) -> None:
        # There may be no leader, or an older one. The next report follows in a minute.
        with suppress(Refused):
            await on_store(self._core, MqttStore.note_refusal, refused)
