"""Moves a produce link from gRPC to the light transport, in the background, so that no frame waits for a connection."""

import asyncio
import logging
import random
from collections.abc import Callable

from tallymq._transport.channel import LightStream, NodeChannel
from tallymq._transport.errors import BROKEN
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2

log = logging.getLogger("tallymq")

DELAY_S = 0.1
"""A program that sends once and exits does not pay for a second connection."""
RETRY_S = 60.0
"""The pause after a light connection could not be made, or has failed."""
PAUSE_S = 0.25
"""How long new frames wait for the replies on gRPC, so that they do not overtake their frames."""
RESUME_S = 10.0
"""How long the link then goes on with gRPC, if a reply was slower than that."""


class Move:
    """The move of one link: `prepare` connects, then `pauses_frames` holds, and the link calls `take` when it is idle.

    `wake` tells the link of a change, and `is_waiting` whether it has unanswered frames.
    """

    def __init__(
        self,
        channel: NodeChannel,
        spread_s: Callable[[], float],
        is_waiting: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self.pauses_frames = False
        """Whether the link should send no further frames on gRPC."""
        self._channel = channel
        self._spread_s = spread_s
        self._is_waiting = is_waiting
        self._wake = wake
        self._ready: LightStream | None = None
        self._ticket = ""
        """That of the latest offer. It changes with the gRPC connection."""
        self._retry_time = 0.0

    @property
    def is_ready(self) -> bool:
        """Whether a light stream waits for the link."""
        return self._ready is not None

    async def prepare(self, offer: messaging_pb2.LightOffer) -> None:
        """Open a light stream, and make room for the move until cancelled. Return if the offer is not for this link."""
        if offer.ticket != self._ticket:
            # A failure that took the gRPC connection too, such as a restart, says nothing about the light transport.
            self._ticket = offer.ticket
            self._retry_time = 0.0
        while self._ready is None:
            # After a restart or an election, all clients get an offer at once.
            delay_s = max(DELAY_S, self._retry_time - asyncio.get_running_loop().time())
            await asyncio.sleep(delay_s + random.uniform(0, self._spread_s()))  # noqa: S311 - spreads load
            try:
                if (opened := await self._channel.open_light(offer, self._is_waiting)) is None:
                    return
            except (TallyError, *BROKEN) as error:
                self.failed(error)
            else:
                self._ready = opened
        while True:
            for self.pauses_frames, duration_s in ((True, PAUSE_S), (False, RESUME_S)):
                self._wake()
                await asyncio.sleep(duration_s)

    def take(self) -> LightStream | None:
        """Return the light stream if one is ready. The caller closes it."""
        ready = self._ready
        self._ready = None
        self.pauses_frames = False
        return ready

    def cancel(self) -> None:
        """Close a light stream that was not taken."""
        if ready := self.take():
            ready.close()

    def failed(self, error: Exception) -> None:
        """Stay on gRPC for a while."""
        log.info("The stream to %s uses gRPC: %s", self._channel.address, str(error) or "no answer")
        self._retry_time = asyncio.get_running_loop().time() + RETRY_S
