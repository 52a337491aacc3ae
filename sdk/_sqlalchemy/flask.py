"""Runs handlers in a Flask application context, in which Flask-SQLAlchemy's `db.session` is the inbox's session."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from flask import Flask, current_app, has_app_context
from flask.globals import app_ctx
from sqlalchemy.engine import Engine

from tallymq._sqlalchemy.scoped import PinningRegistry
from tallymq.exceptions import ConfigurationError


class Application:
    """The application of a `db.session`. If `init_app()` has not run yet, it is looked up on each use."""

    def __init__(self, extension: Any, registry: PinningRegistry) -> None:
        self._extension = extension
        self._registry = registry
        # No public attribute lists the extension's applications.
        self._engines: dict[Flask, dict[str | None, Engine]] = extension._app_engines
        self._chosen: Flask | None = None
        if has_app_context():
            self._chosen = next((each for each in self._engines if current_app == each), None)
        if self._engines:
            self._chosen = self._app()

    def _app(self) -> Flask:
        if self._chosen is not None:
            return self._chosen
        apps = [each for each, engines in list(self._engines.items()) if None in engines]
        if not apps:
            raise ConfigurationError(
                "db.session has no Flask application with a default database yet.",
                hint="Set SQLALCHEMY_DATABASE_URI and call db.init_app(app) before the client is used.",
            )
        if len({self._engines[each][None].engine.url for each in apps}) > 1:
            raise ConfigurationError(
                "db.session serves several Flask applications with different databases.",
                hint="Create a client for each application, inside `with app.app_context():`.",
            )
        return apps[-1]

    def engine(self) -> Engine:
        """Return the default engine. Raises ConfigurationError."""
        if (bind := self._engines[self._app()].get(None)) is None:
            raise ConfigurationError("The application has no default database.", hint="Set SQLALCHEMY_DATABASE_URI.")
        # Test fixtures put a connection in the engine's place.
        return bind.engine

    @contextmanager
    def around_transaction(self) -> Iterator[Callable[[], None]]:
        """See `Source.around_transaction`. Each call of the handler gets its own context, and so its own `g`."""
        app = self._app()
        # All contexts end after the transaction, so that teardown functions cannot close it or roll it back.
        with ExitStack() as contexts:
            contexts.enter_context(_context_of(app))
            with self._registry.pinned(covers_inner_scopes=True) as pin:
                pin.session.get_bind = partial(self._get_bind, pin.session, self._engines[app].get(None))

                def begin_next_call() -> None:
                    contexts.enter_context(_context_of(app))
                    pin.scope = self._registry.scope()

                try:
                    yield begin_next_call
                finally:
                    del pin.session.get_bind

    def _get_bind(self, session: Any, own: Engine | None, *arguments: object, **options: object) -> Any:
        """Stay on the inbox's connection if the handler enters another application of the same database.

        Job code often calls `create_app()` for itself, and that application has its own engine.
        """
        bind = type(session).get_bind(session, *arguments, **options)
        if own is None or bind is own or bind is not self._extension.engines.get(None):
            return bind
        return own if bind.engine.url == own.engine.url else bind


@contextmanager
def _context_of(app: Flask) -> Iterator[None]:
    """Enter an application context. At its end, pop those that were left on top of it, as job modules often do."""
    with app.app_context() as context:
        try:
            yield
        finally:
            while has_app_context() and app_ctx != context:
                app_ctx.pop()
