"""A task whose database effect happens once, however often it is delivered."""

import hashlib
import inspect
import logging
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from typing import Any

from celery import Task, states
from celery.backends.base import DisabledBackend
from celery.exceptions import Ignore, Reject, Retry

from tallymq._base import flows
from tallymq._base.callables import reject_unstarted
from tallymq._db import errors
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.durability import sync, unsynced_file
from tallymq._db.guard import Guard, Policy, guard_of
from tallymq._db.keys import require_key
from tallymq._db.steps import now_ms
from tallymq._db.visibility import Unreadable
from tallymq._inbox.bound import Blocked, Bound
from tallymq._inbox.causes import Cause, Held
from tallymq._inbox.horizon import Horizon, Pruned, time_of
from tallymq._inbox.keepalive import KeepaliveRefused
from tallymq._inbox.rows import InboxRows, RolledBack
from tallymq._inbox.sql import blockers, pruning
from tallymq.celery.options import Start, Transactional, options_of
from tallymq.celery.payloads import BLOCKED_DELAY_MS, BLOCKED_REASON, PLACE, Place
from tallymq.exceptions import ConfigurationError
from tallymq.proto.headers import INBOX_TASK_HEADER
from tallymq.types import Repeat

log = logging.getLogger("tallymq")

REPEATS_MAX = 10
"""How often a task that has rolled back and returned runs in a row."""
SAVED = "SAVED"
"""The state of a saved result. Backends never overwrite SUCCESS, but the attempt that commits must replace it."""
_ORIGIN = "tallymq_origin"
"""The header in which a task passes its derived id on to its retry."""
_REPAIR = "tallymq_repair"
"""The same for its `Repeat`."""

_db: ContextVar[Any] = ContextVar("tallymq inbox", default=None)


class InboxTask(Task):  # type: ignore[misc]
    """A base for tasks that run in one database transaction, together with an inbox row for their task id.

    A delivery that finds the row does not run. An exception, also that of `retry()`, rolls both back. The tasks that
    it sends go out with the commit. One that fails becomes a dead letter. It needs the transport option
    "transactional".

    Example:
        @app.task(base=InboxTask)
        def credit(to, amount):
            Account.objects.filter(pk=to).update(balance=F("balance") + amount)
    """

    Request = "tallymq.celery.request:InboxRequest"
    acks_late = True
    reject_on_worker_lost = True
    # Older versions of Celery have only the first.
    acks_on_failure_or_timeout = False
    acks_on_failure = False
    acks_on_timeout = False
    _rolls_back = False
    _has_checked_key = False
    _row_bound: Bound | None = None

    @property
    def db(self) -> Any:  # noqa: ANN401 - a session or a connection
        """The SQLAlchemy session or Django connection of the running task. It commits only when the task returns."""
        return _db.get()

    def apply_async(self, *arguments: object, **options: Any) -> Any:  # noqa: ANN401 - as in Celery
        """Send the task, with a header that tells reconciliation to expect an inbox row.

        Example:
            credit.apply_async(["hanmeimei", 100], countdown=60)
        """
        options["headers"] = {**(options.get("headers") or {}), INBOX_TASK_HEADER: self.name}
        return super().apply_async(*arguments, **options)

    def __call__(self, *arguments: object, **named: object) -> object:
        """Run the task in a transaction. A task that another calls as a function shares that one's."""
        call = partial(super().__call__, *arguments, **named)
        if self.db is not None:
            return call()
        options = options_of(self.app.conf.broker_transport_options)
        if (database := options.transactional) is None:
            raise ConfigurationError(f'{self.name} is an InboxTask, which needs the transport option "transactional".')
        # A direct call, an eager one and a broadcast have no place, and are never repeated.
        place = (self.request.properties or {}).get(PLACE)
        delivery = (
            None if place is None else _Delivery(self, options.namespace, Place(*place), self._bound_in(database))
        )
        try:
            result = self._until_settled(database, delivery, call)
        except Blocked as error:
            advice = blockers.advice(error.dialect, [])
            log.warning("Task %s[%s] waits, because %s. %s", self.name, self.request.id, BLOCKED_REASON, advice)
            raise Reject(BLOCKED_REASON, requeue=True) from None
        except Held as error:
            raise Reject(str(error), requeue=False) from None
        except Retry:
            if delivery is not None:
                delivery.note_retry(database)
            raise
        except Exception as error:
            is_final = isinstance(error, Reject | ConfigurationError) and not isinstance(error, Unreadable)
            if delivery is None or delivery.has_called or is_final:
                raise
            # The task's own retries cannot apply, since it has not started.
            raise Reject(error, requeue=True) from error
        if isinstance(result, Ignore):
            raise result
        return result

    def _bound_in(self, database: Transactional) -> Bound:
        if self._row_bound is None:
            self._row_bound = Bound(database.client()._keepalive)
        return self._row_bound

    def _until_settled(self, database: Transactional, delivery: _Delivery | None, call: Callable[[], object]) -> object:
        duplicates: set[str] = set()
        for _repeat in range(REPEATS_MAX):
            try:
                return self._in_transaction(database, delivery, partial(self._guarded, database, call, duplicates))
            except _Restart, KeepaliveRefused:
                continue
            except _Repeat as repeat:
                self._rolls_back = True
                duplicates = repeat.duplicates
        raise RolledBack("it has rolled back for another duplicate key each time")

    def _in_transaction(
        self, database: Transactional, delivery: _Delivery | None, call: Callable[[object], tuple[object, Guard | None]]
    ) -> object:
        request = self.request
        start: Start = "eager" if request.is_eager else "call" if request.called_directly else "delivery"
        with ExitStack() as until_committed, database.transaction(start) as db:
            token = _db.set(db)
            try:
                guarded = partial(call, db)
                if delivery is not None:
                    self._check_key_once(db)
                    until_committed.enter_context(delivery.cause.on(db))
                    outcome = delivery.run_once(db, guarded)
                    adapter = adapter_of(db)
                    until_committed.callback(sync, drive(adapter, db, unsynced_file(adapter.dialect)))
                    return outcome
                outcome, guard = guarded()
                if guard is not None:
                    flows.run(guard.settle())
                return outcome
            finally:
                _db.reset(token)

    def _check_key_once(self, db: object) -> None:
        """On MySQL, make the task wait while the inbox would take a duplicate. Other databases refuse the insert."""
        adapter = adapter_of(db)
        if self._has_checked_key or adapter.dialect != "mysql":
            return
        try:
            drive(adapter, db, require_key(adapter.dialect, "tallymq_inbox"))
        except ConfigurationError as error:
            raise Reject(error, requeue=True) from error
        self._has_checked_key = True
        # The task must not inherit the snapshot of that query.
        raise _Restart

    def _guarded(
        self, database: Transactional, call: Callable[[], object], duplicates: set[str], db: object
    ) -> tuple[object, Guard | None]:
        """Return the call's outcome, and its guard unless it runs inside a handler's transaction."""
        if guard_of(db) is not None:
            return _outcome_of(call), None
        # A session's savepoints fire the application's after_commit listeners, so only a task that needs one gets it.
        # Inside the caller's transaction, a real rollback would take the caller's work too.
        adapter = adapter_of(db)
        expects_rollbacks = self._rolls_back or adapter.may_be_nested(db)
        policy = Policy.of(database.client().settings)._replace(expects_rollbacks=expects_rollbacks)
        guard = Guard(adapter, db, [], policy)
        try:
            outcome = flows.run(guard.call(partial(_outcome_of, call)))
            if not guard.state.is_rolled_back:
                flows.run(guard.finish())
        finally:
            guard.stop()
        if guard.attempt.needs_repeat(duplicates):
            raise _Repeat(guard.attempt.duplicates)
        return outcome, guard


class _Repeat(Exception):
    """The task must run again at once: see `Attempt.needs_repeat`."""

    def __init__(self, duplicates: set[str]) -> None:
        self.duplicates = duplicates


class _Restart(Exception):
    """The insert must start over in a new transaction, with a new snapshot: see `Horizon.check`."""


def _outcome_of(call: Callable[[], object]) -> object:
    """Return a task's result, or the `Ignore` to raise after the commit. That is no failure: `replace()` ends so."""
    try:
        result = call()
    except Ignore as error:
        return error
    # The inbox row must not commit for a body that has not run.
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("An InboxTask returned a coroutine, which Celery does not run. Write it with a plain def.")
    reject_unstarted(result)
    return result


class _Delivery:
    """The inbox rows of one delivery.

    The task's row decides whether it runs, because Celery sends the next task of a chain again, as a new message, when
    it repeats the one before. The message's row is the one that reconciliation and pruning look for. A task that a
    handler or another InboxTask has sent has a third, because it gets a new task id if its sender runs again.
    """

    def __init__(self, task: Task, group: str, place: Place, bound: Bound) -> None:
        self._task = task
        self._bound = bound
        self._group = group
        self._place = place
        request = task.request
        self._key = self._key_of(request.id, place.replay_epoch)
        if place.derived_id:
            request.headers = {**(request.headers or {}), _ORIGIN: f"{request.id} {place.derived_id}"}
        task_id, _, origin = str((request.headers or {}).get(_ORIGIN, "")).rpartition(" ")
        has_origin = task_id == request.id
        self._origin = self._key_of(origin, place.replay_epoch) if has_origin else ""
        self._cause_id = self._key_of(origin if has_origin else request.id, replay_epoch=0)
        self._rows = InboxRows(group)
        self._horizon = Horizon(group, place.topic)
        self._may_restart = True
        self.has_called = False
        self._repeat, self._repaired_id = self._read_repeat()
        self.cause = Cause()

    def _key_of(self, name: str, replay_epoch: int) -> str:
        task = self._task
        identity = f"{task.name} {name} {task.request.get('replaced_task_nesting', 0)} {replay_epoch}"
        return hashlib.sha256(identity.encode()).hexdigest()[:32]

    def _read_repeat(self) -> tuple[Repeat, str]:
        """Return the `Repeat` and the inbox id of this delivery, or of the repair which it retries."""
        request = self._task.request
        own = self._place.repeat
        if any(own):
            request.headers = {**(request.headers or {}), _REPAIR: [request.id, self._place.inbox_id, *own]}
        match (request.headers or {}).get(_REPAIR):
            case [request.id, str(inbox_id), bool(is_redriven), int(repair_ms), bool(skip_held)]:
                return Repeat(is_redriven, repair_ms, skip_held), inbox_id
        return own, self._place.inbox_id

    def _drop_canvas(self) -> None:
        """In a repair, keep Celery from sending the rest of a canvas again. Not before the call: a retry needs it."""
        task = self._task
        request = self._task.request
        if self._repeat.repair_ms and (request.chain or request.callbacks or request.chord):
            request.chain = None
            request.callbacks = None
            request.chord = None
            # A late acknowledgement of this very message proves that the first run has sent it.
            if not (self._repeat.is_redriven and task.acks_late and not task.acks_on_failure_or_timeout):
                self.cause.withhold()

    def run_once(self, db: object, call: Callable[[], tuple[object, Guard | None]]) -> object:
        """Return the outcome of the call, or of the earlier one that has committed."""
        adapter = adapter_of(db)
        task = self._task
        self.cause.set(self._group, self._cause_id, repeat=self._repeat, rerun_ms=self._place.rerun_time_ms)
        is_new_message = self._insert(db, self._place.inbox_id)
        is_new_task = self._insert(db, self._key)
        if not is_new_message:
            # This may be a later copy. If its row were pruned before it, it would seem new or lost.
            time_ms = time_of(self._place)
            older = drive(adapter, db, pruning.older_than(self._group, [self._place.inbox_id], time_ms))
            drive(adapter, db, pruning.renew(self._group, older, time_ms))
            drive(adapter, db, self._rows.replicate_reads(adapter.dialect, self._place))
        if self._repeat.repair_ms:
            self._insert(db, self._repaired_id)
        if not is_new_task:
            self._drop_canvas()
            log.info("Task %s[%s] has been applied before, and does not run again", task.name, task.request.id)
            return self._earlier_outcome()
        if not is_new_message:
            # It has sent its retry, which must still run.
            drive(adapter, db, self._rows.delete([self._key]))
            return Ignore()
        if self._origin and not self._insert(db, self._origin):
            log.warning(
                "Task %s[%s] does not run: its sender ran twice, and sent it before", task.name, task.request.id
            )
            drive(adapter, db, self._rows.delete([self._key]))
            return Ignore()
        if self._origin and self._place.replay_epoch:
            # A restore may have lost the row without the epoch, by which a later copy is recognized.
            self._insert(db, self._cause_id)
        self._check_horizon(db)
        self.has_called = True
        outcome, guard = call()
        self._drop_canvas()
        self.cause.end_call()
        flows.run(self._rows.confirm(adapter, db, self._key, guard))
        # A result backend in the same SQLite file would wait for this transaction's lock.
        if not (adapter.dialect == "sqlite" and str(getattr(task.backend, "url", "")).startswith("sqlite")):
            self._save(outcome)
        return outcome

    def _check_horizon(self, db: object) -> None:
        adapter = adapter_of(db)
        check = self._horizon.check(adapter.dialect, [self._place], self._rows.time_ms, may_restart=self._may_restart)
        try:
            if drive(adapter, db, check):
                self._may_restart = False
                # The horizons count as fresh for the insert that has read them, however long it takes.
                self._rows = InboxRows(self._group)
                raise _Restart
        except Pruned as error:
            raise Reject(str(error), requeue=False) from None

    def note_retry(self, database: Transactional) -> None:
        """Record that the message is finished, although its transaction was rolled back: the retry replaces it."""
        if self._place.repeat.repair_ms:
            # The retry may be held, so this message stays lost until the retry commits its row.
            return
        try:
            with database.transaction() as db:
                self._insert(db, self._place.inbox_id)
        except Exception as error:  # noqa: BLE001 - the retry is sent, often because the database is down
            log.info("The retry of message %s is not noted in the inbox: %s", self._place.id, type(error).__name__)

    def _insert(self, db: object, name: str) -> bool:
        adapter = adapter_of(db)
        insert = self._rows.insert(adapter.dialect, [(name, self._place)])
        # The pool's processes share no memory of blocks. But a message that was lost or postponed is not new.
        is_wary = now_ms() - time_of(self._place) >= BLOCKED_DELAY_MS
        is_first = name == self._place.inbox_id
        try:
            return bool(
                drive(adapter, db, self._bound.run(adapter.dialect, insert, is_first=is_first, is_wary=is_wary))
            )
        except Exception as error:
            if errors.is_read_only(error):
                # After a failover, the next delivery would get the same connection to the old primary.
                adapter.invalidate(db)
            raise

    @property
    def _keeps_results(self) -> bool:
        backend = self._task.backend
        return not isinstance(backend, DisabledBackend) and bool(backend.persistent)

    def _save(self, outcome: object) -> None:
        """Keep the outcome before the commit, for the delivery after a crash. The insert keeps other deliveries out."""
        task = self._task
        request = self._task.request
        is_passed_on = request.chain or request.callbacks or request.chord
        if outcome is None or not self._keeps_results or (task.ignore_result and not is_passed_on):
            return
        value, state = (None, states.IGNORED) if isinstance(outcome, Ignore) else (outcome, SAVED)
        task.backend.store_result(self._key, value, state)

    def _earlier_outcome(self) -> object:
        if not self._keeps_results:
            return None
        backend = self._task.backend
        # Celery stores the result after it has sent the callbacks, so nothing is left to do then.
        if backend.get_state(self._task.request.id) == states.SUCCESS:
            return Ignore()
        saved = backend.get_task_meta(self._key)
        return Ignore() if saved["status"] == states.IGNORED else saved["result"]
