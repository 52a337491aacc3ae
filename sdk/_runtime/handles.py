"""The parts of transactions and half messages that the blocking and async clients share."""

import os
from typing import Unpack

from tallymq._base.flows import Flow
from tallymq._base.settings import Settings
from tallymq._db.guard import Guard, repeats
from tallymq._inbox.causes import identified
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.ownership import Ownership
from tallymq._runtime.flows import decide
from tallymq._runtime.open_transactions import OpenTransactions
from tallymq._runtime.sending import UnitOfWork, begin, end
from tallymq.exceptions import AlreadyDecided, ConfigurationError, ForkedHandleError, HandleExpired
from tallymq.types import Body, DeliveryPath, MessageOptions


class Forkable:
    """An object that may be used only in the process that created it."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedHandleError(f"This {type(self).__name__} was made before a fork and used after it.")


class BaseTransaction(Forkable):
    """Messages that become visible if and only if the database transaction commits."""

    def __init__(self, work: UnitOfWork, settings: Settings, transactions: OpenTransactions) -> None:
        super().__init__()
        self._work = work
        self._transactions = transactions
        self._settings = settings
        self._open = False
        self._was_entered = False

    def publish(self, topic: str, body: Body, **options: Unpack[MessageOptions]) -> None:
        """Add a message. It is validated now, and stored as a half message just before the database commits.

        A transaction may span any topics. It is limited to one frame of up to 256 queues plus 1,024 further half
        batches. A half batch is up to 1,024 messages and 256 KiB on one queue, so that allows 1,024 more queues or
        about 256 MiB. Beyond that, leaving the block raises TooManyItems, nothing is sent and the database rolls back.

        If this call raises, the block cannot commit, unless it rolls back to a savepoint from before the call.

        Args:
            topic: The topic.
            body: Bytes, a string, or a value to encode as JSON.
            **options: See `MessageOptions`.

        Raises:
            ConfigurationError: It was called outside the `with` block.
            Refused: The message exceeds a limit, or the topic name is invalid.
            TypeError: An argument has the wrong type.

        Example:
            with tally.transaction(connection) as tx:
                connection.execute("UPDATE account SET balance = balance - 100 WHERE id = 1")
                tx.publish("transfers", {"to": "hanmeimei", "amount": 100}, key="hanmeimei")
        """
        self._require_open()
        with self._transactions.publishing(self._work.connection):
            sent = self._settings.outgoing(topic, body, options)
            repeats.record(sent)
            if (named := identified(self._work.connection, sent)) is not None:
                self._work.add(named)

    @property
    def message_ids(self) -> list[str]:
        """After the block: the message ids in publishing order. Empty with the outbox, and inside a handler."""
        return [each for handle in self._work.handles for each in handle.ids or (handle.id,)]

    @property
    def delivery_path(self) -> DeliveryPath | None:
        """After the block: how the messages were sent. None if there were none, or they were not stored."""
        return self._work.delivery_path

    def _require_open(self) -> None:
        self._check_process()
        if not self._open:
            raise ConfigurationError("The transaction is not open.", hint="Use it inside the with block.")

    def _begin(self) -> Flow[None]:
        yield from begin(self._work, self._transactions.policy)
        self._transactions.add(self._work)

    def _end(self, error: BaseException | None) -> Flow[None]:
        assert self._work.guard is not None
        has_committed = self._work.guard.history.has_committed
        return self._finish(self._work.guard) if error is None and has_committed else self._stop(error)

    def _finish(self, guard: Guard) -> Flow[None]:
        try:
            # An ORM's listeners may publish, as they could at the application's own commit.
            self._open = True
            yield from guard.finish()
        except BaseException as error:
            yield from self._stop(error)
            raise
        yield from self._stop(None)

    def _stop(self, error: BaseException | None) -> Flow[None]:
        self._open = False
        self._transactions.remove(self._work)
        assert self._work.guard is not None
        try:
            self._work.guard.stop()
        except BaseException as interruption:  # noqa: BLE001 - the flow raises it
            # The interruption may have come before the first line of stop().
            self._work.guard.stop()
            return self._abort(interruption)
        return end(self._work, error)

    def _abort(self, error: BaseException) -> Flow[None]:
        yield from end(self._work, error)
        raise error

    def _enter(self) -> None:
        self._check_process()
        if self._open:
            raise ConfigurationError("The transaction is open already.")
        if self._was_entered:
            # The transaction still holds the messages of its first block, and would send them again.
            raise ConfigurationError("The transaction was used before.", hint="Call transaction() for each block.")
        self._open = True
        self._was_entered = True


class BaseHalf(Forkable):
    """A half message: on stable storage of a majority, but invisible until it is committed."""

    def __init__(self, handle: HalfHandle, ownership: Ownership) -> None:
        super().__init__()
        self._handle = handle
        self._ownership: Ownership | None = ownership

    @property
    def id(self) -> str:
        """The transaction id, which is also the message id: 32 hexadecimal digits."""
        return self._handle.id

    def _decide(self, commit: bool, timeout_s: float) -> Flow[None]:
        """Send a decision. Release the ownership once the half message is known to be decided; otherwise keep it."""
        self._check_process()
        try:
            yield from decide(self._handle, commit, timeout_s)
        except AlreadyDecided, HandleExpired:
            self._ownership = None
            raise
        self._ownership = None
