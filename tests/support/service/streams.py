"""Clients that read no replies or get an error, for tests of a node's limits."""

import asyncio
from typing import Any

import grpc
import pytest

from tallymq.service.fronts.grpc.intake import END
from tests.support.service.running import error_info


class Deaf:
    """A connection whose client sends, but reads nothing until told to."""

    def __init__(self, requests: list[bytes]) -> None:
        self.read_count = 0
        self.written = 0
        self.listens = asyncio.Event()
        self._requests = requests

    async def read(self) -> Any:
        await asyncio.sleep(0)
        if self.read_count == len(self._requests):
            return END
        self.read_count += 1
        return self._requests[self.read_count - 1]

    async def write(self, _reply: bytes) -> None:
        await self.listens.wait()
        self.written += 1


async def turns() -> None:
    """Run the event loop until nothing more can happen without the client."""
    for _ in range(2_000):
        await asyncio.sleep(0)


async def error_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason
