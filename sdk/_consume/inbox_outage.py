"""What a consumer does while the database of its inbox is out of reach: its messages wait, and lose no attempt."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from tallymq._consume.handlers import ConsumerSpec, Worker, described
from tallymq._consume.key_locks import NotTogether
from tallymq.exceptions import StaleAttempt
from tallymq.types import Message, jitter

log = logging.getLogger("tallymq")

PAUSE_S_MIN, PAUSE_S_MAX = 0.1, 30.0
WARN_S = 300.0
"""Between two warnings while it lasts: others of the group may reach their database, and get none of what waits."""
REFUSED_MAX = 3
"""After so many times that a message could not be begun, though others could be, it is taken to have failed."""


class LetGo(Exception):
    """Messages that waited are not to be handled here any more: the consumer closes, or a lease of theirs has ended."""


class Reach:
    """Of one consumer. Each worker asks for itself, over its own connection: one that hangs holds up no other."""

    def __init__(self, spec: ConsumerSpec) -> None:
        self._spec = spec
        self._waiting = 0
        self._warn_time = 0.0
        self._closing = asyncio.Event()

    def close(self) -> None:
        """Let nobody wait any longer."""
        self._closing.set()

    async def handle(self, worker: Worker, messages: Sequence[Message], is_lost: Callable[[], bool]) -> bool:
        """Do what Worker.handle does, and raise what it raises, once the database can be had. Raises LetGo."""
        refused = 0
        while True:
            try:
                return await worker.handle(messages)
            except (NotTogether, StaleAttempt):
                raise
            except Exception as error:
                refused += 1
                if worker.reached or refused == REFUSED_MAX:
                    raise
                log.info("%d messages of %s were not begun: %s", len(messages), self._spec.topic, described(error))
            await self._wait(worker, messages[0], is_lost)

    async def _wait(self, worker: Worker, like: Message, is_lost: Callable[[], bool]) -> None:
        """Return as soon as this worker could begin a message: at once where only the connection it kept was gone."""
        pause_s = PAUSE_S_MIN
        is_waiting = False
        try:
            while (error := await worker.trouble(like)) is not None:
                self._note(0 if is_waiting else 1, error)
                is_waiting = True
                try:
                    async with asyncio.timeout(jitter(pause_s)):
                        await self._closing.wait()
                except TimeoutError:
                    pause_s = min(2 * pause_s, PAUSE_S_MAX)
                if self._closing.is_set() or is_lost():
                    raise LetGo
        finally:
            if is_waiting:
                self._note(-1)

    def _note(self, change: int, error: BaseException | None = None) -> None:
        """Count the workers that wait: the first and the last are worth a line each, and every few minutes between."""
        self._waiting += change
        now = asyncio.get_running_loop().time()
        of = (self._spec.topic, self._spec.group)
        if error is not None and (self._waiting == change or now >= self._warn_time):
            self._warn_time = now + WARN_S
            log.warning("The inbox of %s, group %s, is out of reach, messages wait for it: %s", *of, described(error))
        elif error is None and self._waiting == 0 and not self._closing.is_set():
            log.info("No message of %s, group %s, waits for the inbox any more", *of)
