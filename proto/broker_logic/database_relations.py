"""Compares the databases that consumers name: the same one, a possible successor, or another.

An id has up to three parts of 16 hexadecimal digits, which are hashes of:

1. the name of the database and its schema, or the path of an SQLite file;
2. the server, or the file's inode;
3. the instance, which tells a server or a file from a copy of its disk. PostgreSQL needs none, and a client may
   state none. An id without an instance matches every instance of its server.
"""

from collections.abc import Sequence
from enum import Enum, auto

from msgspec import Struct

from tallymq.txn.model.types import DatabaseExclusion

HEARTBEAT_GAP_MS_MAX = 300_000
"""How many of a server's heartbeats its successor may lack. Transaction checks allow the same."""

_NAME_END = 16
_SERVER_END = 32
_INSTANCE_END = 48


class Database(Struct, frozen=True):
    """Where a consumer finds its inbox."""

    dialect: str
    name: str
    id: str

    def __str__(self) -> str:
        return f"{self.name} ({self.id})"


class Heartbeats(Struct, frozen=True):
    """A row that a database keeps of a server or an instance that has been its primary."""

    row: str
    first_time_ms: int
    last_time_ms: int

    @property
    def id(self) -> str:
        """The id of that server or instance. The row's name is a word, followed by the id's parts."""
        return "".join(self.row.split()[1:])


class Relation(Enum):
    """What two ids say of their databases."""

    SAME = auto()
    NAMESAKES = auto()
    """One name on two servers or instances: a failover, a restart, or an original and its copy."""
    DIFFERENT = auto()


def relation(one: Database, other: Database) -> Relation:
    """Return how two databases are related."""
    if one.dialect != other.dialect:
        return Relation.DIFFERENT
    if one.dialect == "sqlite":
        # A file has no failover, and containers may mount it at different paths.
        return Relation.SAME if _is_same_server(one.id, other.id) else Relation.DIFFERENT
    if one.id[:_NAME_END] != other.id[:_NAME_END]:
        return Relation.DIFFERENT
    return Relation.SAME if _is_same_server(one.id, other.id) else Relation.NAMESAKES


def lacks_heartbeats(
    original: Database, of_original: Sequence[Heartbeats], namesake: Database, of_namesake: Sequence[Heartbeats]
) -> bool:
    """Return whether a namesake left the original's history too early to be its successor."""
    # Two instances of one server renew the same row of that server, so only the instance's row shows a gap.
    original_id = original.id[: _telling_digits(original.id, namesake.id)]
    own = next((each for each in of_original if each.id == original_id), None)
    if own is None or not of_namesake:
        # A consumer may lack the right to read them.
        return False
    copied_ms = next((each.last_time_ms for each in of_namesake if each.id == original_id), own.first_time_ms)
    return own.last_time_ms - copied_ms > HEARTBEAT_GAP_MS_MAX


def is_excluded(database: Database, heartbeats: Sequence[Heartbeats], exclusion: DatabaseExclusion) -> bool:
    """Return whether a database is the excluded one, perhaps after restarts and failovers that gave it other ids."""
    if database.dialect == "sqlite" and _is_same_server(database.id, exclusion.own_id):
        return False
    if exclusion.id[:_NAME_END] != exclusion.own_id[:_NAME_END] and database.id.startswith(exclusion.id[:_NAME_END]):
        # The name alone tells it from the group's own database, also after it was made again from a newer dump.
        return True
    if database.dialect == "sqlite":
        return _is_same_server(database.id, exclusion.id)
    if exclusion.id[:_NAME_END] != exclusion.own_id[:_NAME_END]:
        return False
    # Each of the two may have the other's heartbeats, from a dump. The one that was here last decides.
    digits = _telling_digits(exclusion.id, exclusion.own_id)
    newest_first = sorted(heartbeats, key=lambda each: each.first_time_ms, reverse=True)
    for former_id in (database.id, *(each.id for each in newest_first)):
        if former_id[:digits] in (exclusion.id[:digits], exclusion.own_id[:digits]):
            return former_id[:digits] == exclusion.id[:digits]
    return False


def _is_same_server(one_id: str, other_id: str) -> bool:
    one = one_id[_NAME_END:]
    other = other_id[_NAME_END:]
    return one.startswith(other) or other.startswith(one)


def _telling_digits(one_id: str, other_id: str) -> int:
    """Return how many digits tell two namesakes apart."""
    return _INSTANCE_END if one_id[:_SERVER_END] == other_id[:_SERVER_END] else _SERVER_END
