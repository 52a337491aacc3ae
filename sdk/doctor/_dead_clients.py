"""Checks how soon the server frees the locks of a client whose machine has vanished.

Such a client closes no socket. If it was a sender, its open transaction keeps its message in doubt, and later messages
of the key wait. That transaction is the application's, so only the server's settings can end it.
"""

from collections.abc import Generator, Iterable

from tallymq._db.steps import Rows, Statement, number, text
from tallymq.doctor._finding import Finding, Findings

NOTICED_S_MAX = 300
"""A server that takes longer gets the advice. The advised settings take a minute."""

_PROBLEM = (
    "If a sender's machine vanishes before COMMIT, the server may keep its transaction for a quarter of an hour or "
    "longer, and later messages of its keys wait."
)
_POSTGRESQL_KEEPALIVES = {"tcp_keepalives_idle": 30, "tcp_keepalives_interval": 10, "tcp_keepalives_count": 3}
_MARIADB_KEEPALIVES = {"tcp_keepalive_time": 30, "tcp_keepalive_interval": 10, "tcp_keepalive_probes": 3}
_LINUX_KEEPALIVES = "net.ipv4.tcp_keepalive_time=30 net.ipv4.tcp_keepalive_intvl=10 net.ipv4.tcp_keepalive_probes=3"
_LINUX_RETRIES = "net.ipv4.tcp_retries2=7"
"""Linux then gives up on unacknowledged data after about 50 s, and not 15 minutes."""
_POSTGRESQL_SETTINGS = (
    # Over a Unix socket, the TCP settings read as 0 whatever is configured.
    "SELECT name, CASE setting WHEN '0' THEN reset_val ELSE setting END FROM pg_settings "
    "WHERE name ~ '^tcp_' OR name = 'idle_in_transaction_session_timeout'"
)


def locks_kept(dialect: str) -> Findings:
    """Advise the settings that end a dead client's session, unless the server has such settings."""
    if dialect == "sqlite":
        return []
    fix = yield from (_postgresql() if dialect == "postgresql" else _mysql())
    return [Finding("dead_clients", "advice", _PROBLEM, fix)] if fix else []


def _is_soon(seconds: float) -> bool:
    """A setting of 0 is off, or leaves the matter to the operating system."""
    return 0 < seconds <= NOTICED_S_MAX


def _probes_soon(settings: dict[str, int], names: Iterable[str]) -> bool:
    idle_s, interval_s, count = (settings.get(name, 0) for name in names)
    return all((idle_s, interval_s, count)) and _is_soon(idle_s + interval_s * count)


def _postgresql() -> Generator[Statement, Rows, str]:
    settings = {text(name): number(value) for name, value in (yield Statement(_POSTGRESQL_SETTINGS)).rows}
    if _is_soon(settings.get("idle_in_transaction_session_timeout", 0) / 1_000):
        return ""
    wanted = {} if _probes_soon(settings, _POSTGRESQL_KEEPALIVES) else dict(_POSTGRESQL_KEEPALIVES)
    # The kernel sends no keepalives while a reply is unacknowledged.
    if not _is_soon(settings.get("tcp_user_timeout", 0) / 1_000):
        wanted["tcp_user_timeout"] = 60_000
    if not wanted:
        return ""
    statements = " ".join(f"ALTER SYSTEM SET {name} = {value};" for name, value in wanted.items())
    return (
        f"Run `{statements} SELECT pg_reload_conf();` one at a time, or set these in your provider's console. "
        "tcp_user_timeout also ends a live client that reads a large result slowly, even without a pause. "
        "Behind PgBouncer, set these in pgbouncer.ini too: tcp_keepalive = 1, tcp_keepidle = 30, tcp_keepintvl = 10, "
        "tcp_keepcnt = 3, tcp_user_timeout = 60000."
    )


def _mysql() -> Generator[Statement, Rows, str]:
    rows = (yield Statement("SHOW GLOBAL VARIABLES")).rows
    settings = {text(name): int(text(value)) for name, value in rows if text(value).isdecimal()}
    timeouts = ("wait_timeout", "idle_transaction_timeout", "idle_write_transaction_timeout")
    if any(_is_soon(settings.get(name, 0)) for name in timeouts) or _probes_soon(settings, _MARIADB_KEEPALIVES):
        return ""
    is_mariadb = "tcp_keepalive_time" in settings
    if is_mariadb:
        assignments = ", ".join(f"{name} = {value}" for name, value in _MARIADB_KEEPALIVES.items())
        return (
            f"Run `SET GLOBAL {assignments};`, and keep these in the server's option file. They do not cover a reply "
            "that is in flight. idle_write_transaction_timeout = 60 does, but also ends a live transaction that has "
            "written and then idles for that long."
        )
    return (
        f"MySQL takes its keepalives from the kernel: on its host, run `sysctl -w {_LINUX_KEEPALIVES} {_LINUX_RETRIES}`"
        ", and keep these in /etc/sysctl.d. The doctor cannot see them. Without access to the host, set "
        "wait_timeout = 300, and let your pools replace connections that have idled for less than that."
    )
