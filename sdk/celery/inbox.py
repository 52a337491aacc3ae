"""A task whose database effect happens once, however often it is delivered."""

from __future__ import annotations

import hashlib
import logging
from contextvars import ContextVar
from typing import Any

from celery import Task, states
from celery.backends.base import DisabledBackend
from celery.exceptions import Ignore

from tallymq.celery.options import options_of
from tallymq.celery.subscriptions import PLACE
from tallymq.databases import steps
from tallymq.databases.adapter import adapter_of, drive
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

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

    acks_late = True
    reject_on_worker_lost = True
    # Older versions of Celery have only the first.
    acks_on_failure_or_timeout = acks_on_failure = acks_on_timeout = False

    @property
    def db(self) -> Any:  # noqa: ANN401 - a session or a connection
        """The SQLAlchemy session or Django connection of the running task. Leave its commit to the task's end."""
        return _db.get()

    def __call__(self, *arguments: object, **named: object) -> object:
        """Run the task in a transaction. A task that another calls as a function shares that one's."""
        if self.db is not None:
            return super().__call__(*arguments, **named)
        options = options_of(self.app.conf.broker_transport_options)
        if options.transactional is None:
            raise ConfigurationError(f'{self.name} is an InboxTask, which needs the transport option "transactional".')
        with options.transactional.transaction() as db:
            token = _db.set(db)
            try:
                result = self._run_once(db, options.namespace, arguments, named)
            finally:
                _db.reset(token)
        if isinstance(result, _Ignored):
            raise result.error
        return result

    def _run_once(self, db: object, group: str, arguments: tuple[object, ...], named: dict[str, object]) -> object:
        request, adapter, claimed_ms, key = self.request, adapter_of(db), steps.now_ms(), ""
        # A direct call, an eager one and a broadcast have no place, and are never repeated.
        if (place := (request.properties or {}).get(PLACE)) is not None:
            topic, queue, offset, replay_epoch = place
            # Not the message's id: Celery sends the next task of a chain again when it repeats the one before.
            identity = f"{self.name} {request.id} {request.get('replaced_task_nesting', 0)} {replay_epoch}"
            key = hashlib.sha256(identity.encode()).hexdigest()[:32]
            if not drive(adapter, db, steps.claim(adapter.dialect, [(group, key, topic, queue, offset)], claimed_ms)):
                log.info("Task %s[%s] has been applied before, and does not run again", self.name, request.id)
                return _Ignored(Ignore()) if self._has_result() else None
        try:
            result = super().__call__(*arguments, **named)
        except Ignore as error:
            # No failure: `replace()` ends this way.
            result = _Ignored(error)
        if key and not drive(adapter, db, steps.is_claimed(group, key, claimed_ms)):
            raise ConfigurationError(f"{self.name} returned, but its transaction was rolled back.")
        return result

    def _has_result(self) -> bool:
        """Return whether an earlier run stored its result. Celery does that after it has sent the callbacks."""
        if isinstance(self.backend, DisabledBackend) or not self.backend.persistent:
            return False
        return bool(self.backend.get_state(self.request.id) == states.SUCCESS)


class _Ignored:
    """An `Ignore` to raise after the commit."""

    def __init__(self, error: Ignore) -> None:
        self.error = error
