"""Sagas that start in Django's transactions."""

from collections.abc import Sequence
from functools import partial
from typing import Unpack

from django.db import connections

from tallymq._base import flows
from tallymq.django.client import alias, tally
from tallymq.django.transactions import publishing, send_with
from tallymq.exceptions import ConfigurationError
from tallymq.sagas.definition import BaseSaga, SagaOptions
from tallymq.sagas.progress import Step
from tallymq.types import Body, Duration, MessageOptions


class DjangoSaga(BaseSaga):
    """A kind of saga, from `saga`. The ORM's changes in its callbacks commit together with the saga's end."""

    def start(self, body: Body, /, *, id: str | int | None = None, **options: Unpack[MessageOptions]) -> str:  # noqa: A002 - as in Message
        """Start a saga if and only if the open transaction of the alias `DATABASE` commits.

        Args:
            body: What every step gets, as in `publish`. At most 1 MiB.
            id: Your name for this saga, such as an order number: up to 255 ASCII characters. By default it is random.
            **options: See `MessageOptions`. They apply to every step, and cannot delay it.

        Returns:
            The id.

        Raises:
            SagaExists: This id was started before. After any error, the transaction cannot commit unless it
                rolls back to a savepoint from before the call.
            ConfigurationError: No `atomic()` block is open, a table is missing, or an argument is invalid.

        Example:
            with atomic():
                Account.objects.filter(pk="lilei").update(balance=F("balance") - 100)
                transfer.start({"to": "hanmeimei", "amount": 100}, id="order-17")
        """
        connection = connections[alias()]
        if not connection.in_atomic_block:
            raise ConfigurationError("A saga starts in a transaction.", hint="Call start() inside atomic().")
        with publishing(connection):
            new = self._coordinator.new(body, id, options)
            return flows.run(self._coordinator.start(connection, new, partial(send_with, connection)))


def saga(
    name: str, steps: Sequence[Step], *, stuck_after: Duration = "1h", **options: Unpack[SagaOptions]
) -> DjangoSaga:
    """Declare a saga, in an app's consumers.py or a module that it imports. `manage.py tallymq_worker` advances it.

    Args:
        name: As in `Tally.saga`.
        steps: As in `Tally.saga`.
        stuck_after: As in `Tally.saga`.
        **options: As in `Tally.saga`.

    Returns:
        The object that starts such sagas, and registers `on_done` and `on_failed`.

    Raises:
        ConfigurationError: settings.TALLYMQ has no SERVICE or GROUP, the saga exists, or an argument is invalid.

    Example:
        transfer = saga("transfer", [Step("credits", group="bank-b")])
    """
    return tally()._saga(DjangoSaga, name, steps, stuck_after, options, tally)
