"""The client of a Django process. It is created from settings.TALLYMQ on first use, without connecting."""

import functools
import threading
from collections.abc import Callable, Mapping
from typing import Any, Literal, Unpack, cast

from django.conf import settings
from django.core.signals import setting_changed
from django.db import close_old_connections, reset_queries
from django.db.backends.base.creation import BaseDatabaseCreation
from django.utils.module_loading import import_string

from tallymq._base.callables import check_function, is_async
from tallymq._consume.signature import Signature, signature_of, warn_if_not_decoded
from tallymq._consume.spec import Handler
from tallymq._db.urls import is_url
from tallymq.client import Tally
from tallymq.django.sources import source_of_alias
from tallymq.exceptions import ConfigurationError
from tallymq.types import SubscribeOptions, Tls

OPTIONS = (
    "TIMEOUT_S",
    "SHUTDOWN_TIMEOUT_S",
    "CHECK_AFTER_S",
    "CHECK_BY",
    "MODE",
    "FALLBACK",
    "FALLBACK_AFTER_S",
    "COMPRESSION",
    "CLUSTER",
    "ENCODER",
    "FORWARDING",
    "CREDENTIAL_FILE",
    "INBOX_KEEP",
    "KEEP_SENT",
    "GUARD",
    "CIRCUIT_BREAKER",
    "FAIL_FAST",
    "INDEPENDENT_HALVES",
    "DATABASE_KEEPALIVE",
    "DATABASE_TCP_TIMEOUT_S",
)
KNOWN = {"URL", "SERVICE", "GROUP", "TOPICS", "DATABASE", "TLS", "SECRET", *OPTIONS}
_lock = threading.Lock()
_client: Tally | None = None


def tally() -> Tally:
    """Return this process's client, configured by the dict settings.TALLYMQ.

    Its keys:

    - URL: The address.
    - SERVICE: The project's name. It is the default for GROUP, the producer group, and for the groups of consumers.
    - TOPICS: Topics to create if they are missing: a list of names, or a dict with the options of
      `Tally.declare_topic` for each name.
    - DATABASE: The alias that holds the tables and whose transactions carry the messages. "default" if not set.
    - TLS: A dict with CA, CERTIFICATE and KEY.
    - SECRET: The argument `credential`, under a name that Django's error pages hide.
    - Any other is the argument of `Tally` with that name, in upper case: see docs/guides/django.md. ENCODER may be a
      dotted path.

    Raises:
        ConfigurationError: The setting is invalid.

    Example:
        TALLYMQ = {"URL": "tally://localhost:7070", "SERVICE": "bank-a", "TOPICS": ["transfers"]}
    """
    global _client
    with _lock:
        if _client is None:
            _client = _create_client()
        return _client


def alias() -> str:
    """Return the alias of the database that holds the tables."""
    return str(_configuration().get("DATABASE", "default"))


def is_guarded() -> bool:
    """Return the setting GUARD, without creating the client."""
    return bool(_configuration().get("GUARD", True))


def _configuration() -> Mapping[str, Any]:
    config: Any = getattr(settings, "TALLYMQ", {})
    if not isinstance(config, Mapping):
        raise ConfigurationError("settings.TALLYMQ is a dict.")
    unknown = sorted(set(config) - KNOWN)
    if unknown:
        raise ConfigurationError(
            f"settings.TALLYMQ does not know {unknown[0]!r}.", hint=f"It knows {', '.join(sorted(KNOWN))}."
        )
    return config


def _create_client() -> Tally:
    config = _configuration()
    if alias() not in settings.DATABASES:
        if is_url(alias()):
            raise ConfigurationError("settings.TALLYMQ['DATABASE'] is an alias of settings.DATABASES, not a URL.")
        raise ConfigurationError(f"settings.TALLYMQ names database {alias()!r}, which is not in settings.DATABASES.")
    options: dict[str, Any] = {name.lower(): config[name] for name in OPTIONS if name in config}
    if isinstance(options.get("encoder"), str):
        try:
            options["encoder"] = import_string(options["encoder"].strip())
        except ImportError as error:
            raise ConfigurationError(f"settings.TALLYMQ['ENCODER'] cannot be imported: {error}.") from error
    tls: Mapping[str, str] | None = config.get("TLS")
    source = source_of_alias(alias())
    client = Tally(
        config.get("URL", "tally://localhost:7070"),
        group=config.get("GROUP", ""),
        service=config.get("SERVICE", ""),
        database=source,
        tls=None if tls is None else Tls(tls["CA"], tls.get("CERTIFICATE"), tls.get("KEY")),
        client="tallymq-python-django",
        credential=config.get("SECRET"),
        **options,
    )
    _declare_topics(client, config.get("TOPICS", ()))
    return client


def _declare_topics(client: Tally, topics: object) -> None:
    hint = 'Write ["orders"], or {"orders": {"order": "key"}}.'
    if not isinstance(topics, Mapping | list | tuple | set):
        raise ConfigurationError("settings.TALLYMQ['TOPICS'] is a list or a dict.", hint=hint)
    try:
        for name in topics:
            client.declare_topic(name, **(topics[name] if isinstance(topics, Mapping) else {}))
    except TypeError as error:
        raise ConfigurationError(f"settings.TALLYMQ['TOPICS'] is invalid: {error}.", hint=hint) from error


def _changed(*, setting: str, **_others: object) -> None:
    """On override_settings(TALLYMQ=...) in tests, replace the client and keep its consumers, checks and topics."""
    global _client
    if setting != "TALLYMQ":
        return
    with _lock:
        before, _client = _client, None
    if before is not None:
        before.close()
        after = tally()
        after.consumers.extend(before.consumers)
        after._groups.update(before._groups)
        after.functions.update(before.functions)
        after._topics.update(before._topics | after._topics)


setting_changed.connect(_changed)
_destroy_test_db = BaseDatabaseCreation.destroy_test_db


@functools.wraps(_destroy_test_db)
def _disconnect_and_destroy(*arguments: Any, **options: Any) -> None:  # noqa: ANN401 - Django's own
    """Stop the client before a test runner drops its database, for which Django has no signal.

    The client's connections would block the DROP. Afterwards the alias names the real database again, and a handler
    that was still running would write to it.
    """
    if _client is not None:
        _client._host.close(may_reopen=True)
    _destroy_test_db(*arguments, **options)


BaseDatabaseCreation.destroy_test_db = _disconnect_and_destroy  # type: ignore[method-assign]


def consumer[AnyHandler: Handler](
    topic: str,
    *,
    group: str = "",
    concurrency: int = 8,
    inbox: Literal[False] | None = None,
    batch: int = 0,
    group_commit: int = 0,
    handler_timeout_s: float | None = None,
    abandon_after_s: float | None = None,
    decode: bool | None = None,
    **options: Unpack[SubscribeOptions],
) -> Callable[[AnyHandler], AnyHandler]:
    """Return a decorator that registers a handler of `(message)` or `(message, db)` for `manage.py tallymq_worker`.

    The arguments are those of `Tally.consumer`. `db` is the connection of the alias `DATABASE`. The ORM uses the same
    connection in the handler's thread, so its changes commit together with the message's inbox row.

    Raises:
        ConfigurationError: An option is out of range, or the handler cannot be run.

    Example:
        @consumer("transfers")
        def credit(message, db):
            Account.objects.filter(pk=message.key).update(balance=F("balance") + message.json()["amount"])
    """

    def register(handler: AnyHandler) -> AnyHandler:
        check_function(handler, "handler")
        signature = signature_of(handler, batch=bool(batch), decode=decode)
        warn_if_not_decoded(handler, signature)
        tally().consumer(
            topic,
            group=group,
            concurrency=concurrency,
            inbox=inbox,
            batch=batch,
            group_commit=group_commit,
            handler_timeout_s=handler_timeout_s,
            abandon_after_s=abandon_after_s,
            decode=signature.model is not None,
            **options,
        )(_with_fresh_connections(handler, signature))
        return handler

    return register


def _with_fresh_connections[AnyHandler: Handler](handler: AnyHandler, signature: Signature) -> AnyHandler:
    """Around a handler without an inbox, close stale connections and clear the query log, as for a request."""
    if is_async(handler) or signature.wants_database:
        return handler

    @functools.wraps(handler)
    def handle(*arguments: Any) -> object:  # noqa: ANN401 - a message, or a list of them
        close_old_connections()
        try:
            return handler(*arguments)
        finally:
            reset_queries()
            close_old_connections()

    return cast("AnyHandler", handle)
