"""Handles a user holds: a transaction with its database connection, and a half message decided by hand."""

from __future__ import annotations

import os
from typing import Unpack

from tallymq._base.records import outgoing
from tallymq._base.settings import Settings
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._transactions.flows import Flow, Work, decide
from tallymq.exceptions import AlreadyDecided, ConfigurationError, ForkedHandleError, HandleExpired
from tallymq.types import Body, MessageOptions, Way


class Forkable:
    """Something that belongs to the process it was made in."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedHandleError(f"This {type(self).__name__} was made before a fork and used after it.")


class BaseTransaction(Forkable):
    """Messages that become visible if, and only if, the database transaction commits."""

    def __init__(self, work: Work, settings: Settings) -> None:
        super().__init__()
        self._work = work
        self._settings = settings
        self._open = False
        self._was_entered = False

    def publish(self, topic: str, body: Body, **options: Unpack[MessageOptions]) -> None:
        """Add a message. It is checked and encoded now and stored, as a half, right before the database commits.

        One database transaction may have many, over any topics: at most 1,024 half batches besides the first of at most
        256 queues. A half batch is what lies on one queue, of at most 1,024 messages and 256 KiB that are sent at once:
        so 1,024 queues beyond those, or about 256 MiB. With more, leaving the block raises TooManyItems; nothing is
        sent, and the database rolls back.
        """
        self._check_process()
        if not self._open:
            raise ConfigurationError("The transaction is not open.", hint="Publish inside the with block.")
        sent = outgoing(topic, body, compression=self._settings.compression, encoder=self._settings.encoder, **options)
        self._work.outgoing.append(sent)

    @property
    def message_ids(self) -> list[str]:
        """After the block: the ids of the messages, in the order they were published; none of those in the outbox."""
        return [each for handle in self._work.handles for each in handle.ids or (handle.id,)]

    @property
    def way(self) -> Way | None:
        """After the block: which way the messages went; None if there were none, or they were not stored."""
        return self._work.way

    def _enter(self) -> None:
        self._check_process()
        if self._open:
            raise ConfigurationError("The transaction is open already.")
        if self._was_entered:
            # It has the messages of its first block, and would send them again.
            raise ConfigurationError("The transaction was used before.", hint="Call transaction() for each block.")
        self._open = self._was_entered = True


class BaseHalf(Forkable):
    """A half message: on stable storage of a majority, invisible until committed."""

    def __init__(self, handle: HalfHandle, claim: Claim) -> None:
        super().__init__()
        self._handle = handle
        self._claim: Claim | None = claim

    @property
    def id(self) -> str:
        """Transaction and message id, 32 hexadecimal digits."""
        return self._handle.id

    def _decide(self, commit: bool, timeout_s: float) -> Flow[None]:
        """The flow of a decision; once there is one, this half is open no more. If that is not known, it stays open."""
        self._check_process()
        try:
            yield from decide(self._handle, commit, timeout_s)
        except (AlreadyDecided, HandleExpired):
            self._claim = None
            raise
        self._claim = None
