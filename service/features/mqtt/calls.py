"""Calls to the `MqttStore` of the metadata shard's leader, and retries for work that has no caller to fail."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Concatenate

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused
from tallymq.service.features.mqtt.operations import OPERATIONS
from tallymq.service.features.mqtt.store import MqttStore

RETRY_S = 0.5


@lru_cache(4_096)
def from_any_host(principal: Principal) -> Principal:
    """Return the key under which devices share calls. Authorization needs only `is_public` of their addresses."""
    return principal._replace(source="")


async def on_store[**Arguments, Result](
    core: Core,
    function: Callable[Concatenate[MqttStore, Arguments], Awaitable[Result]],
    /,
    *positional: Arguments.args,
    **named: Arguments.kwargs,
) -> Result:
    """Run a method of the leader's store. Raises Refused."""
    return await core.forwarding.call.using(OPERATIONS)(function, *positional, **named)


async def retrying[Result](core: Core, call: Callable[[], Awaitable[Result]]) -> Result:
    """Repeat an idempotent call for as long as its error is retryable and the server is not stopping."""
    while True:
        try:
            return await call()
        except Refused as refused:
            if not refused.row.retryable or core.draining.begun.is_set():
                raise
        await asyncio.sleep(RETRY_S)
