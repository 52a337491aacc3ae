"""The sagas that `Tally.saga` and `AsyncTally.saga` return."""

import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypedDict, Unpack

from tallymq._base import flows
from tallymq._base.callables import accepts, check_function, finish, is_async, name_of, reject_unstarted, wraps_async
from tallymq._base.records import Outgoing
from tallymq.exceptions import ConfigurationError
from tallymq.sagas.coordinator import Coordinator, SagaResult
from tallymq.sagas.progress import DONE, FAILED
from tallymq.types import Body, Message, MessageOptions, Retry


class SagaOptions(TypedDict, total=False):
    """The keyword arguments of saga() for the consumer of its replies, which runs the callbacks.

    Attributes:
        inbox: Where the callbacks' `db` comes from, such as a session maker. It must be the database of the checks.
            The default is the client's `checker=`, or else its `database=`.
        retry: How often a callback that raises is tried before the saga is stuck.
        concurrency: As in `Tally.consumer`.
        group_commit: As in `Tally.consumer`.
        lease_s: As in `Tally.consumer`.

    Example:
        tally.saga("transfer", [Step("credits", group="bank-b")], concurrency=4)
    """

    inbox: object
    retry: Retry | None
    concurrency: int
    group_commit: int
    lease_s: float


class BaseSaga:
    """The callbacks, which the blocking and the async saga share."""

    _takes_async = False

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    @property
    def reply_topic(self) -> str:
        """The topic of its replies, `GROUP.NAME.replies`. It must exist, and the participants publish to it."""
        return self._coordinator.reply_topic

    def on_done[Callback: Callable[[SagaResult, Any], object]](self, callback: Callback) -> Callback:
        """Register a function of `(saga, db)` that runs when all steps are done. Its changes commit exactly once.

        Args:
            callback: It gets a `SagaResult` and a connection in an open transaction. If it raises, it is retried.

        Returns:
            The function.

        Raises:
            ConfigurationError: The saga has one already, or it is async and the client is not, or the reverse.

        Example:
            @transfer.on_done
            def book(saga, db):
                db.execute("UPDATE transfer SET state = 'credited' WHERE id = ?", [saga.id])
        """
        return self._register(DONE, callback)

    def on_failed[Callback: Callable[[SagaResult, Any], object]](self, callback: Callback) -> Callback:
        """Register a function of `(saga, db)` that runs when a step has failed and every compensation is done.

        Args:
            callback: As for `on_done`.

        Returns:
            The function.

        Raises:
            ConfigurationError: As for `on_done`.

        Example:
            @transfer.on_failed
            def refund(saga, db):
                db.execute("UPDATE account SET balance = balance + ? WHERE id = 1", [saga.json()["amount"]])
        """
        return self._register(FAILED, callback)

    def _register[Callback: Callable[[SagaResult, Any], object]](self, state: str, callback: Callback) -> Callback:
        check_function(callback, "callback")
        if state in self._coordinator.callbacks:
            raise ConfigurationError(f"The saga {self._coordinator.name} has an on_{state} already.")
        if (is_async(callback) or wraps_async(callback)) != self._takes_async:
            kind = "async def, since its db is async" if self._takes_async else "def, or use AsyncTally"
            raise ConfigurationError(
                f"The callback {name_of(callback)} is of the wrong kind.", hint=f"Write it with {kind}."
            )
        if not accepts(callback, 2):
            raise ConfigurationError(f"The callback {name_of(callback)} must take (saga, db).")
        self._coordinator.add_callback(state, callback)
        return callback

    def _handle_reply(self, message: Message, db: object) -> Awaitable[None] | None:
        flows.run(self._coordinator.advance(message, db, _call))
        return None


class Saga(BaseSaga):
    """A kind of saga, from `Tally.saga`.

    Example:
        transfer = tally.saga("transfer", [Step("credits", group="bank-b")])
        with tally.transaction(connection) as tx:
            transfer.start(tx, {"amount": 100}, id="order-17")
    """

    def start(
        self,
        tx: object,
        body: Body,
        /,
        *,
        id: str | int | None = None,  # noqa: A002 - as in Message
        **options: Unpack[MessageOptions],
    ) -> str:
        """Start a saga if and only if this transaction commits.

        Args:
            tx: The `tx` or the connection of an open `transaction()` block, a handler's `db`, or a bound session.
            body: What every step gets, as in `publish`. At most 1 MiB.
            id: Your name for this saga, such as an order number: up to 255 ASCII characters. By default it is random.
            **options: See `MessageOptions`. They apply to every step, and cannot delay it.

        Returns:
            The id.

        Raises:
            SagaExists: This id was started before. After any error, the transaction cannot commit unless it
                rolls back to a savepoint from before the call.
            ConfigurationError: No transaction is open, a table is missing, or an argument is invalid.

        Example:
            with tally.transaction(connection) as tx:
                connection.execute("UPDATE account SET balance = balance - 100 WHERE id = 1")
                transfer.start(tx, {"to": "hanmeimei", "amount": 100}, id="order-17")
        """
        return flows.run(_start(self._coordinator, tx, body, id, options))


class AsyncSaga(BaseSaga):
    """A kind of saga, from `AsyncTally.saga`. Its callbacks are async.

    Example:
        transfer = tally.saga("transfer", [Step("credits", group="bank-b")])
        async with tally.transaction(connection) as tx:
            await transfer.start(tx, {"amount": 100}, id="order-17")
    """

    _takes_async = True

    @inspect.markcoroutinefunction
    def start(
        self,
        tx: object,
        body: Body,
        /,
        *,
        id: str | int | None = None,  # noqa: A002 - as in Message
        **options: Unpack[MessageOptions],
    ) -> Coroutine[Any, Any, str]:
        """Start a saga if and only if this transaction commits. Unlike `publish`, it must be awaited.

        Args:
            tx: The `tx` or the connection of an open `transaction()` block, a handler's `db`, or a bound session.
            body: What every step gets, as in `publish`. At most 1 MiB.
            id: Your name for this saga, such as an order number: up to 255 ASCII characters. By default it is random.
            **options: See `MessageOptions`. They apply to every step, and cannot delay it.

        Returns:
            An awaitable of the id.

        Raises:
            SagaExists: This id was started before. After any error, the transaction cannot commit unless it
                rolls back to a savepoint from before the call.
            ConfigurationError: No transaction is open, a table is missing, or an argument is invalid.

        Example:
            async with tally.transaction(connection) as tx:
                await connection.execute("UPDATE account SET balance = balance - 100 WHERE id = 1")
                await transfer.start(tx, {"to": "hanmeimei", "amount": 100}, id="order-17")
        """
        flow = _start(self._coordinator, tx, body, id, options)
        client = self._coordinator.client()
        connection = client._connection_of(tx)
        awaited = client._expect_await(connection)

        async def start() -> str:
            # Only at the end: it may run in a task that nothing waits for.
            try:
                started = await flows.run_async(flow)
            except Exception:
                # A transaction that still takes messages has recorded the failure, where a savepoint can withdraw it.
                if client._transactions.takes_messages(connection):
                    awaited()
                raise
            awaited()
            return started

        return start()

    async def _handle_reply(self, message: Message, db: object) -> None:
        await flows.run_async(self._coordinator.advance(message, db, _call_async))


def _start(
    coordinator: Coordinator, tx: object, body: Body, saga_id: str | int | None, options: MessageOptions
) -> flows.Flow[str]:
    client = coordinator.client()
    connection = client._connection_of(tx)
    with client._transactions.publishing(connection):
        saga = coordinator.new(body, saga_id, options)

    def send(message: Outgoing) -> None:
        client._publish_with(connection, message, None)

    def start() -> flows.Flow[str]:
        with client._transactions.publishing(connection):
            return (yield from coordinator.start(connection, saga, send))

    return start()


def _call(callback: Callable[..., object], *arguments: object) -> None:
    result = callback(*arguments)
    reject_unstarted(result)
    if inspect.isawaitable(result):
        raise TypeError(f"The callback {name_of(callback)} returned an awaitable, which a Tally does not run.")


async def _call_async(callback: Callable[..., object], *arguments: object) -> None:
    await finish(callback(*arguments))
