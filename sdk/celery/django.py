"""In a project that has tallymq.django, tasks go out with the transactions of the database in settings.TALLYMQ."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Unpack

import django
from django.apps import apps
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._db.adapter import adapter_of
from tallymq._db.guard import Policy
from tallymq.celery.notices import SEND_AT_ONCE
from tallymq.client import Tally
from tallymq.django import atomic, publish, tally
from tallymq.django.client import alias
from tallymq.django.commit_hooks import is_in_commit_hook
from tallymq.django.other_threads import handler_beside
from tallymq.django.transactions import publishing
from tallymq.exceptions import ConfigurationError
from tallymq.types import MessageOptions


class Django:
    """See `options.Transactional`."""

    def client(self) -> Tally:
        """Return the client of settings.TALLYMQ. Raises ConfigurationError."""
        if not apps.loading:
            # Commands such as `celery inspect` load only the settings, but the client uses the database.
            django.setup()
        client = tally()
        if not client.settings.group:
            raise ConfigurationError(
                'Transactional tasks need settings.TALLYMQ["SERVICE"] or ["GROUP"].',
                hint='Write TALLYMQ = {"URL": CELERY_BROKER_URL, "SERVICE": "shop"}. ' + SEND_AT_ONCE,
            )
        return client

    def in_transaction(self) -> bool:
        """Return whether any alias has a transaction. It does not connect, which an async view may not do."""
        if handler_beside(connections[alias()]):
            return True
        aliases = [
            each.alias
            for each in connections.all(initialized_only=True)
            if each.in_atomic_block or (each.connection is not None and not each.autocommit)
        ]
        return bool(aliases) and (alias() in aliases or not is_in_commit_hook())

    def _publishing(self) -> AbstractContextManager[None]:
        """Wrap the sending of a task. If that raises, the open transaction cannot commit."""
        return publishing(connections[alias()])

    def publish(
        self, topic: str, body: bytes, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]
    ) -> None:
        """Publish with the open transaction. Raises ConfigurationError if that is on another alias."""
        publish(topic, body, timeout_s=timeout_s, **options)

    @contextmanager
    def transaction(self, start: str = "delivery") -> Iterator[BaseDatabaseWrapper]:
        """Open a transaction, or a savepoint in the caller's."""
        connection = connections[alias()]
        adapter_of(connection).prepare(Policy.of(tally().settings))
        with atomic():
            yield connection


DJANGO = Django()
