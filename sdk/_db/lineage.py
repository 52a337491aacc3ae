"""Records in a database which servers have been its primary, so that a check can tell a failover from a copy.

After a failover, the new server must decide the transactions that are stamped with the old server. A copy, such as a
staging system, must not decide them, because their marker rows are written to the original.

Each server has a row with the first and the last time at which a client's heartbeat reached it. Replication, upgrades
and dumps carry the rows along. A server is the successor for a transaction if it holds the stamped server's heartbeats
up to about the time of the transaction, and was itself first seen after that time. A copy either lacks those
heartbeats, or was already in use while the stamped server ran the transaction.

A PostgreSQL server gets a new row whenever it starts. A MySQL server keeps its row, so when it becomes the primary
again after a failback, its first time is reset. A copy of its disk keeps that row too. So each start of a MySQL server,
its *instance*, has a further row, and the same rule tells a restart from such a copy.

The rows are in `tallymq_relay`, which every release has created, under names that no producer group can have. `token`
is the first time and `until_ms` the last. SQLite has no failover, and no such rows.

If the rows do not prove that this server is the successor, the check leaves the transaction in doubt and records its
stamp as *foreign*. An operator may then *adopt* the stamp, which lets checks in this database decide its transactions.
"""

from collections.abc import Generator
from typing import NamedTuple

import xxhash

from tallymq._db.identity import Identity, Stamp, identify
from tallymq._db.steps import Plain, Rows, Statement, begin, is_readable, number, text
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq.databases import schema

HEARTBEAT_S = 60.0
GAP_MS_MAX = 300_000
"""The longest time by which a server's last heartbeat may precede a transaction that its successor decides. It allows
for missed heartbeats and for replication lag.
"""

_CLOCK_MS = schema.CLOCK_MS | {"mysql": "(UNIX_TIMESTAMP() * 1000 + MICROSECOND(NOW(3)) DIV 1000)"}
_SERVER = "server"
_INSTANCE = "instance"
_FOREIGN = "foreign"
_ADOPTED = "adopted"
_MYSQL_APPLIERS = (
    "SELECT COUNT(*) FROM performance_schema.replication_applier_status "
    "WHERE service_state = 'ON' AND LEFT(channel_name, 17) <> 'group_replication'"
)


class Period(NamedTuple):
    """The times of a first and a last heartbeat."""

    first_ms: int
    last_ms: int


def identify_primary(dialect: str) -> Generator[Statement, Rows, Identity]:
    """Identify the database on one of the client's own connections. On a replica, raise the error of `begin`."""
    if dialect == "sqlite":
        return (yield from identify(dialect))
    yield from begin(dialect)
    found = yield from identify(dialect)
    yield Statement("ROLLBACK")
    return found


def heartbeat(dialect: str) -> Generator[Statement, Rows, Identity]:
    """Record that the connection's server is the primary now, and return its identity."""
    if dialect == "sqlite":
        return (yield from identify(dialect))
    yield from begin(dialect)
    found = yield from identify(dialect)
    if (yield from _has_returned(dialect, found.stamp)):
        sql = f"UPDATE tallymq_relay SET token = {_CLOCK_MS[dialect]}, until_ms = token WHERE producer_group = ?"  # noqa: S608 - constants
        yield Statement(sql, [_row_of(found.stamp)])
    yield from _touch(dialect, _SERVER, _row_of(found.stamp))
    if found.instance:
        yield from _touch(dialect, _INSTANCE, _instance_row_of(found.stamp))
    yield Statement("COMMIT")
    return found


def holds(dialect: str, stamp: Stamp, prepared_ms: int) -> Generator[Statement, Rows, bool]:
    """Return whether this database is the database that a half message's stamp names, or its successor."""
    own = (yield from identify_primary(dialect)).stamp
    is_same_server = own.of_server == stamp.of_server
    if is_same_server and (own.instance == stamp.instance or not own.instance or not stamp.instance):
        return True
    if is_same_server and dialect == "mysql" and (yield from _has_restarted(stamp, prepared_ms)):
        return True
    adopted = "SELECT 1 FROM tallymq_relay WHERE producer_group = ? AND until_ms >= ?"
    if (yield Statement(adopted, [f"{_ADOPTED} {stamp.text}", prepared_ms])).rows:
        return True
    if is_same_server or own.database != stamp.database or dialect == "sqlite":
        return False
    if not (yield from _was_primary(_SERVER, _row_of(stamp), prepared_ms)):
        return False
    return not (yield from ran_beside(own, stamp)) or (yield from _has_returned(dialect, own))


def _was_primary(kind: str, row: str, prepared_ms: int) -> Generator[Statement, Rows, bool]:
    """Return whether the heartbeats show a server or an instance, and no later one, as the primary at that time."""
    found = yield Statement(
        "SELECT 1 FROM tallymq_relay AS named WHERE producer_group = ? AND until_ms >= ? AND NOT EXISTS (SELECT 1 "
        "FROM tallymq_relay AS later WHERE later.owner = ? AND later.token > named.until_ms AND later.token <= ?)",
        [row, prepared_ms - GAP_MS_MAX, kind, prepared_ms],
    )
    return bool(found.rows)


def _has_restarted(named: Stamp, prepared_ms: int) -> Generator[Statement, Rows, bool]:
    """Return whether this MySQL server is a later start of the named instance, and not a copy of its disk."""
    try:
        return (yield from _was_primary(_INSTANCE, _instance_row_of(named), prepared_ms))
    except Exception as error:
        if not is_missing_table(error) and not is_forbidden(error):
            raise
    # Without heartbeats, only a copy that was already running at that time can be told. Uptime is in whole seconds.
    uptime_s = int(text((yield Statement("SHOW GLOBAL STATUS LIKE 'Uptime'")).rows[0][1]))
    now_s = number((yield Statement("SELECT UNIX_TIMESTAMP()")).rows[0][0])
    return now_s - uptime_s >= prepared_ms // 1_000


def ran_beside(own: Stamp, named: Stamp) -> Generator[Statement, Rows, bool]:
    """Return whether heartbeats of the stamped server reached this database after this server's own had begun.

    Either this database is a copy that logical replication keeps current, or a failback was not recorded.
    """
    sql = (
        "SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS named WHERE own.producer_group = ? "
        "AND named.producer_group = ? AND own.token <= named.until_ms"
    )
    return bool((yield Statement(sql, [_row_of(own), _row_of(named)])).rows)


def _has_returned(dialect: str, own: Stamp) -> Generator[Statement, Rows, bool]:
    """Return whether this MySQL server is the primary again, and no heartbeat has recorded that yet.

    The evidence is the same as for a first promotion: another server took over after this server's last heartbeat, and
    this server has stopped replicating. Without the second condition, two primaries that replicate each other would
    each count as the other's successor in turn. A server whose heartbeats overlap those of an older server is a copy,
    and never counts as having returned.
    """
    sql = (
        "SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS later WHERE own.producer_group = ? "
        "AND later.owner = own.owner AND later.token > own.until_ms AND NOT EXISTS (SELECT 1 FROM tallymq_relay "
        "AS older WHERE older.owner = own.owner AND older.token < own.token AND older.until_ms >= own.token)"
    )
    if dialect != "mysql" or not (yield Statement(sql, [_row_of(own)])).rows:
        return False
    return not (yield from _may_be_replicating())


def _may_be_replicating() -> Generator[Statement, Rows, bool]:
    """Return whether the server may be applying another server's binary log.

    MySQL reveals that only to a role with the privilege. For any other role the answer is True.
    """
    on_mariadb = yield Statement("SHOW GLOBAL STATUS LIKE 'Slaves_running'")
    if on_mariadb.rows:
        return number(on_mariadb.rows[0][1]) > 0
    try:
        return number((yield Statement(_MYSQL_APPLIERS)).rows[0][0]) > 0
    except Exception as error:
        if not is_forbidden(error):
            raise
        return True


def periods_by_database() -> Generator[Statement, Rows, dict[int, Period]]:
    """Return the period in which this database had each of its names, by the hash of the name."""
    found = yield Statement(
        f"SELECT SUBSTR(producer_group, {len(_SERVER) + 2}, 16), MIN(token), MAX(until_ms) FROM tallymq_relay "  # noqa: S608 - a constant
        "WHERE owner = ? GROUP BY 1",
        [_SERVER],
    )
    return {int(text(name), 16): Period(number(first_ms), number(last_ms)) for name, first_ms, last_ms in found.rows}


def latest_servers() -> Generator[Statement, Rows, dict[str, Period]]:
    """Return the rows of the last servers and instances, by their names. The broker compares them between consumers."""
    found = yield Statement(
        "SELECT producer_group, token, until_ms FROM tallymq_relay WHERE owner IN (?, ?) "
        "ORDER BY until_ms DESC LIMIT 8",
        [_SERVER, _INSTANCE],
    )
    return {text(name): Period(number(first_ms), number(last_ms)) for name, first_ms, last_ms in found.rows}


def note_foreign(dialect: str, group: str, stamp: Stamp) -> Plain:
    """Record, for `tallymq doctor`, that a check of this group was about another database."""
    yield from begin(dialect)
    yield from _touch(dialect, _FOREIGN, f"{_foreign_row_of(group)} {stamp.text}")
    yield Statement("COMMIT")


def foreign_ages_ms(dialect: str, group: str = "") -> Generator[Statement, Rows, dict[str, int]]:
    """Return the time since the last `note_foreign` of a group, or of any, for the latest 100 stamps."""
    found = yield Statement(
        f"SELECT producer_group, {_CLOCK_MS[dialect]} - until_ms FROM tallymq_relay "  # noqa: S608 - constants
        "WHERE producer_group LIKE ? ORDER BY until_ms DESC LIMIT 100",
        [f"{_foreign_row_of(group) if group else _FOREIGN} %"],
    )
    return {text(name).rpartition(" ")[2]: number(age_ms) for name, age_ms in reversed(found.rows)}


def adopt(dialect: str, stamp_text: str) -> Generator[Statement, Rows, bool]:
    """Let checks in this database decide the transactions that another database has prepared until now.

    Return False, and adopt nothing, if no check has recorded that database's stamp as foreign.
    """
    yield from begin(dialect)
    name = f"{_ADOPTED} {stamp_text}"
    sql = "DELETE FROM tallymq_relay WHERE producer_group LIKE ? OR producer_group = ?"
    if is_known := (yield Statement(sql, [f"{_FOREIGN} % {stamp_text}", name])).count > 0:
        yield from _touch(dialect, _ADOPTED, name)
    yield Statement("COMMIT")
    return is_known


def has_had_shipper(dialect: str, group: str) -> Generator[Statement, Rows, bool]:
    """Return whether an outbox shipper of this group has ever taken its lease in this database."""
    lease = Statement("SELECT 1 FROM tallymq_relay WHERE producer_group = ?", [group])
    return (yield from is_readable(dialect, "tallymq_relay")) and bool((yield lease).rows)


def _row_of(stamp: Stamp) -> str:
    return f"{_SERVER} {stamp.database:016x} {stamp.server:016x}"


def _instance_row_of(stamp: Stamp) -> str:
    return f"{_INSTANCE} {stamp.database:016x} {stamp.server:016x} {stamp.instance:016x}"


def _foreign_row_of(group: str) -> str:
    return f"{_FOREIGN} {xxhash.xxh64_hexdigest(group.encode())}"


def _touch(dialect: str, kind: str, name: str) -> Plain:
    """Insert a row, or renew its time if that is half a heartbeat old. Of many clients, only the first then writes."""
    now = _CLOCK_MS[dialect]
    found = yield Statement(f"SELECT {now} - until_ms FROM tallymq_relay WHERE producer_group = ?", [name])  # noqa: S608 - constants
    if not found.rows:
        verb, ending = schema.insert_or_ignore(dialect, "tallymq_relay")
        columns = "producer_group, owner, token, until_ms"
        yield Statement(f"{verb} tallymq_relay ({columns}) VALUES (?, ?, {now}, {now}){ending}", [name, kind])
    elif abs(number(found.rows[0][0])) >= HEARTBEAT_S * 1000 / 2:
        yield Statement(f"UPDATE tallymq_relay SET until_ms = {now} WHERE producer_group = ?", [name])  # noqa: S608 - constants
