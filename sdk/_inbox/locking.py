"""A statement that may wait for a row's lock, with what `_inbox.bound` must know to limit that wait."""

from dataclasses import dataclass
from enum import Enum, auto

from tallymq._db.steps import Statement


class Form(Enum):
    """What a statement returns on PostgreSQL."""

    COUNT = auto()
    """Only the number of the rows that it has changed."""
    ROWS = auto()
    """Rows: it is a SELECT, or has a RETURNING clause."""
    CHANGED = auto()
    """The rows of its own WITH query `changed`. It ends in `SELECT * FROM changed`."""


@dataclass(frozen=True, slots=True)
class Locking(Statement):
    """A statement on the client's own tables that may wait for another session. It also runs as it is."""

    form: Form = Form.COUNT
    sql_without_set_config: str = ""
    """If `sql` calls PostgreSQL's `set_config`, its text for an account that may not."""
