"""The transport's settings, from `broker_transport_options`, and the names of its topics."""

import hashlib
import re
import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, fields
from typing import Any, Literal, Protocol, Unpack, runtime_checkable

from tallymq._base.settings import TIMEOUT_S_MAX
from tallymq._consume.options import LEASE_S_MAX
from tallymq.celery.notices import SEND_AT_ONCE, no_effect
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError
from tallymq.types import MessageOptions, Retry

NAME_LENGTH_MAX = 128
_NAMESPACE = re.compile(r"([A-Za-z0-9._-]{1,63}/)?[A-Za-z0-9_-]{1,48}")
_ILLEGAL = re.compile(r"[^A-Za-z0-9._-]")

Start = Literal["delivery", "eager", "call"]
"""How a task was started: by a worker, by `delay()` with `task_always_eager`, or as a function."""


@runtime_checkable
class Transactional(Protocol):
    """The option "transactional": the application's database transactions, which carry tasks."""

    def client(self) -> Tally:
        """Return the client that sends messages with its commits."""

    def in_transaction(self) -> bool:
        """Return whether the caller has a transaction open that a task should wait for."""

    def publish(
        self, topic: str, body: bytes, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]
    ) -> None:
        """Publish with that transaction."""

    def transaction(self, start: Start = "delivery") -> AbstractContextManager[Any]:
        """Open a transaction, and give its connection or session."""


@dataclass(frozen=True, slots=True)
class Options:
    """Validated options. docs/guides/celery.md describes them."""

    namespace: str = "celery"
    attempts_max: int = 5
    backoff: str = "1s..1m"
    lease_s: float = 30.0
    reverse_priorities: bool = False
    client: Tally | None = None
    transactional: Transactional | None = None
    timeout_s: float | None = None

    @property
    def retry(self) -> Retry:
        """The retry policy of the workers' group."""
        return Retry(self.attempts_max, self.backoff)

    def topic_of_queue(self, queue: str) -> str:
        """Return the topic that stores a queue."""
        return f"{self.namespace}.{legal_name(queue)}"

    def topic_of_exchange(self, exchange: str) -> str:
        """Return the topic that carries an exchange's broadcasts. The default exchange has the name ""."""
        return f"{self.namespace}-broadcast.{legal_name(exchange)}" if exchange else f"{self.namespace}-broadcast"


_NAMES = tuple(each.name for each in fields(Options))
_OF_KOMBU = (
    *("max_retries", "interval_start", "interval_step", "interval_max", "connect_retries_timeout"),
    *("errback", "callback", "on_revive", "retry_errors", "confirm_publish"),
)
"""kombu applies these itself, except the last: every publish is confirmed."""


def options_of(given: Mapping[str, Any]) -> Options:
    """Validate the options, and warn of unknown ones. Raises ConfigurationError."""
    for name in given.keys() - {*_NAMES, *_OF_KOMBU}:
        no_effect(f"broker_transport_options[{name!r}]", f"the options are {', '.join(_NAMES)}")
    known = {name: given[name] for name in _NAMES if name in given}
    if "transactional" not in known and _has_django_app():
        if known.get("client") is not None:
            raise ConfigurationError(
                "broker_transport_options['client'] cannot send tasks with Django's transactions.",
                hint=f"Leave it out, and configure the client in settings.TALLYMQ. {SEND_AT_ONCE}",
            )
        known["transactional"] = "django"
    if known.get("transactional") == "django":
        from tallymq.celery.django import DJANGO

        known["transactional"] = DJANGO
    options = Options(**known)
    namespace: object = options.namespace
    lease_s: object = options.lease_s
    for name, is_valid, expected in (
        ("namespace", isinstance(namespace, str) and _NAMESPACE.fullmatch(namespace), "a name without dots"),
        ("lease_s", isinstance(lease_s, int | float) and 1 <= lease_s <= LEASE_S_MAX, f"1 to {LEASE_S_MAX:,}"),
        ("timeout_s", _is_timeout(options.timeout_s), f"above 0 and at most {TIMEOUT_S_MAX:g}"),
        ("reverse_priorities", isinstance(options.reverse_priorities, bool), "True or False"),
        ("client", isinstance(options.client, Tally | None), "a Tally"),
        ("client", not (options.client and options.transactional), 'left out with "transactional"'),
        ("transactional", _is_transactional(options.transactional), '"django" or a tallymq.celery.sqlalchemy.Sessions'),
    ):
        if not is_valid:
            raise ConfigurationError(f"broker_transport_options[{name!r}] is {expected}, not {known[name]!r}.")
    Retry(options.attempts_max, options.backoff)
    return options


def _has_django_app() -> bool:
    """Return whether this is a Django project that has set up tallymq.django. Its apps need not be loaded yet."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured or not getattr(settings, "TALLYMQ", None):
        return False
    return not {"tallymq.django", "tallymq.django.apps.TallyConfig"}.isdisjoint(settings.INSTALLED_APPS)


def _is_timeout(value: object) -> bool:
    return value is None or (isinstance(value, int | float) and 0 < value <= TIMEOUT_S_MAX)


def _is_transactional(value: object) -> bool:
    return value is None or isinstance(value, Transactional)


def legal_name(name: str) -> str:
    """Return a name that a topic or a tag may have. One that had to be changed gets a hash, to keep it distinct."""
    legal = _ILLEGAL.sub("_", name)[:NAME_LENGTH_MAX]
    return name if legal == name else f"{legal}-{hashlib.sha256(name.encode()).hexdigest()[:12]}"
