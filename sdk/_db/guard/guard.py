"""Assembles a guard from its parts, takes it through the owner's steps, and finds the guard of a connection."""

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.guard.attempt import Attempt
from tallymq._db.guard.history import History
from tallymq._db.guard.hooks import FlowRunner, Guardable, leave
from tallymq._db.guard.intercept import Overrides
from tallymq._db.guard.link import Link, key_of
from tallymq._db.guard.messages import Messages
from tallymq._db.guard.policy import Policy
from tallymq._db.guard.state import State, Status
from tallymq._db.guard.statements import Statements
from tallymq._db.guard.swallowed import require_no_failure
from tallymq._db.guard.transaction import Transaction
from tallymq._db.guard.undone import explain_open_transaction

_guards: dict[int, Guard] = {}
"""The active guards, by the key of their connection."""
_current: ContextVar[tuple[weakref.ref[Guard], ...]] = ContextVar("tallymq guards", default=())


def guard_of(connection: object) -> Guard | None:
    """Return the guard of the connection's transaction."""
    return _guards.get(key_of(connection))


def current_guards() -> list[Guard]:
    """Return the guards of the transactions that the calling code runs in."""
    return [guard for each in _current.get() if (guard := each()) and guard.is_active]


def call_for_effect(db: object, call: Callable[[], object]) -> Flow[Any]:
    """Call the application's code for a saga, under the guard of `db` if it has one.

    The code cannot roll back what the client wrote before the call. If it rolls back all its own work, the attempt
    fails, even after a duplicate-key error.
    """
    guard = guard_of(db)
    return (yield call()) if guard is None else (yield from guard.call(call, needs_effect=True))


class Guard:
    """Guards an open transaction until `stop`.

    Args:
        queue: The owner's list of messages. Rolling back a savepoint withdraws its messages from the list.
        has_queried: Whether the owner has run a query in the transaction.
    """

    def __init__(
        self, adapter: Guardable, connection: object, queue: list[Any], policy: Policy, *, has_queried: bool = True
    ) -> None:
        adapter.prepare(policy)
        self.run: FlowRunner = flows.run_async if adapter.is_async else flows.run
        self.only_watches = policy.only_watches
        self.messages = Messages(queue)
        self.attempt = Attempt(policy)
        self.link = Link(adapter, connection)
        # The adapter needs the parts above, and provides an ORM's checkpoints to the parts below.
        self.link.hooks = adapter.hook(connection, self)
        self.transaction = Transaction(self.link, policy, self.attempt, self.messages, has_queried=has_queried)
        self.statements = Statements(self.link, self.transaction, self.messages, only_watches=self.only_watches)
        _guards[self.link.key] = self
        # The variable is never reset, because a framework may leave the block in another context.
        _current.set(tuple(map(weakref.ref, (*current_guards(), self))))

    @property
    def state(self) -> State:
        """Whether the transaction may still commit."""
        return self.transaction.state

    @property
    def history(self) -> History:
        """What the block, or the latest call, has done."""
        return self.transaction.history

    @property
    def is_active(self) -> bool:
        """False once the guard has stopped."""
        return _guards.get(self.link.key) is self

    @property
    def may_call_again(self) -> bool:
        """Whether the calls so far can commit, so that the next call of a group is worth making."""
        return self.state.status is Status.INTACT and not self.attempt.has_given_up

    @property
    def may_have_committed(self) -> bool:
        """Whether the application may have committed out of the guard's reach."""
        return self.only_watches or self.state.has_called_procedure

    # For the owner of the transaction

    def add(self, message: object) -> None:
        """Queue a message."""
        self.history.published()
        self.messages.queue.append(message)

    def note_message(self) -> None:
        """Record a message that a bound session or Django has queued."""
        self.history.published()
        self.messages.has_others = True

    def call(self, function: Callable[[], object], *, needs_effect: bool = False) -> Flow[Any]:
        """Call a handler or a task. A rollback inside the call is meant to undo only the call's own work."""
        yield from self.transaction.begin_call()
        result = yield function()
        self.state.require_no_rollback_due()
        if (loss := self.history.total_loss) is not None:
            self.attempt.note_no_effect(loss, needs_effect=needs_effect)
        return result

    def finish(self) -> Flow[None]:
        """Before `stop`, run the listeners of an ORM, which may still write and publish."""
        return self.transaction.finish()

    def stop(self) -> None:
        """Remove the hooks: the application's part of the transaction is over. A second call does nothing."""
        try:
            if self.is_active and not self.transaction.poll() and not self.only_watches:
                self.transaction.note_real_rollback()
            self._detach()
        except BaseException:
            # A signal handler may raise anywhere, also in a `finally`. A hook that stayed would swallow later commits.
            self._detach()
            raise

    def _detach(self) -> None:
        if self.is_active:
            del _guards[self.link.key]
        self.link.unhook()

    def settle(self) -> Flow[None]:
        """After `stop`, make the list of messages final. Raise if the transaction must not commit."""
        self.transaction.require_committable(has_messages=bool(self.messages.queue))
        require_no_failure(self.messages.queue)
        self.attempt.report()
        yield from self.transaction.settle()

    def explain(self, error: BaseException) -> None:
        """Add a note to an error of the application that has to do with its own commits and rollbacks."""
        if self.history.has_committed:
            explain_open_transaction(error)

    # For the connection's hooks

    def overrides(self, run: FlowRunner | None = None) -> Overrides:
        """See `Observer`."""
        if self.only_watches:
            return {}
        run = run or self.run

        async def enter_async(_plain: object) -> object:
            return self.link.connection

        def close(plain: Callable[..., object], **named: object) -> object:
            if self.history.has_committed:
                return run(self.transaction.close())
            self.history.has_rolled_back = True
            return plain(**named)

        return {
            "commit": lambda _plain: run(self.transaction.commit()),
            "rollback": lambda _plain: run(self.transaction.rollback()),
            "close": close,
            "__enter__": lambda _plain: self.link.connection,
            "__exit__": leave,
            "__aenter__": enter_async,
            "__aexit__": leave,
        }

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:
        """See `Observer`."""
        return self.statements.send(sql, send, parameters)

    def note(self, sql: object) -> Callable[[], None]:
        """See `Observer`."""
        return self.statements.note(sql)
