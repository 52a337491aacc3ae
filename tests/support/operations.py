"""All operations, and calls by their wire names."""

from tallymq.service.core.operations.table import OPERATIONS
from tallymq.service.features import FEATURES

TABLES = (OPERATIONS, *(feature.load("operations").OPERATIONS for feature in FEATURES))
ROWS = [(kind, row) for table in TABLES for kind, rows in table.by_class.items() for row in rows]
"""Each operation with the class of its handler."""
BY_NAME = {row.name: row for _, row in ROWS}


class ByName:
    """Calls the operation whose name its attributes spell: `await ByName(call).admin.topics.get_topic(...)`."""

    __slots__ = ("_call", "_path")

    def __init__(self, call, *path):
        self._call, self._path = call, path

    def __getattr__(self, part):
        if part.startswith("_"):
            raise AttributeError(part)
        return ByName(self._call, *self._path, part)

    def __call__(self, *positional, **named):
        return self._call.run(BY_NAME[".".join(self._path)], positional, named)


def admin_of(broker):
    """Return the administrative operations of a broker, local or forwarding, by subject."""
    return ByName(broker.call).admin
