"""Notices process-wide changes. Nothing here imports the client."""

import contextlib
import sys
from importlib import import_module

LIBRARIES = ("aiomysql", "aiosqlite", "asyncpg", "django.db", "MySQLdb", "psycopg", "pymysql", "sqlalchemy", "sqlite3")
FORBIDDEN_EVENTS = ("gc.get_", "ctypes.")


class Untouched:
    """The methods and properties of the drivers' and the ORMs' classes, before the client is imported."""

    def __init__(self):
        for name in (*LIBRARIES, "django.db.backends.base.base"):
            with contextlib.suppress(ImportError):
                import_module(name)
        modules = [module for name, module in sys.modules.items() if name.startswith(LIBRARIES)]
        classes = {each for module in modules for each in vars(module).values() if issubclass(type(each), type)}
        words = ("connection", "cursor", "session", "statement", "transaction", "wrapper")
        self._before = {kind: methods_of(kind) for kind in classes if kind.__name__.lower().endswith(words)}
        self._events = []
        sys.addaudithook(self._audit)

    def _audit(self, event, _arguments):
        if event.startswith(FORBIDDEN_EVENTS) and sys._getframe(1).f_globals["__name__"].startswith("tallymq."):
            self._events.append(event)

    def check(self):
        changed = [kind for kind, before in self._before.items() if methods_of(kind) != before]
        assert not changed, f"The client has changed {changed}"
        assert not self._events, f"The client has used {self._events}"


def methods_of(kind):
    return {name: each for name, each in vars(kind).items() if hasattr(type(each), "__get__")}
