"""Checks that the server is the primary, keeps its commits, and numbers rows in order."""

from tallymq._db.reach import Demoted, require_primary
from tallymq._db.steps import Statement, number, text
from tallymq._db.tables import is_refusal
from tallymq.doctor._finding import Finding, Findings

_SEMI_SYNC_TIMEOUT_MS_MIN = 3_600_000
_GALERA_WAITS = 7
"""The bits of wsrep_sync_wait for reads, updates and inserts. Any of them may begin a transaction."""
_GROUP_WAITS = {"BEFORE", "AFTER", "BEFORE_AND_AFTER"}
_CRASH = "so a crash can lose commits whose messages are out."
_ASYNCHRONOUS = "Commits wait for no replica, so a failover can lose them."
_RECONCILE = "or run `tallymq reconcile` after each failover."


def primary(dialect: str) -> Findings:
    """Find a replica, or a primary that was demoted."""
    try:
        yield from require_primary(dialect)
    except Exception as error:
        if not isinstance(error, Demoted) and not is_refusal(error):
            raise
        problem = "The server is a replica, or read-only. Checks and relays cannot work there."
        return [Finding("primary", "error", problem, "Use the address of the primary.")]
    return []


def durability(dialect: str) -> Findings:
    """Find the settings with which a crash or a failover loses commits."""
    return {"postgresql": _postgresql, "mysql": _mysql, "sqlite": _sqlite}[dialect]()


def order(dialect: str) -> Findings:
    """Find a cluster whose members may number a key's rows out of order. The outbox and the relay send by that number.

    A member that has not yet applied another member's row gives the next row a lower AUTO_INCREMENT id.
    """
    if dialect != "mysql":
        return []
    settings = {text(name): text(value) for name, value in (yield Statement("SHOW SESSION VARIABLES")).rows}
    if settings.get("wsrep_on") == "ON":
        is_safe = number(settings["wsrep_sync_wait"]) & _GALERA_WAITS == _GALERA_WAITS
        setting = f"wsrep_sync_wait = {_GALERA_WAITS}"
    else:
        is_group = bool(settings.get("group_replication_group_name"))
        is_multi_primary = is_group and settings.get("group_replication_single_primary_mode") == "OFF"
        is_safe = not is_multi_primary or settings.get("group_replication_consistency") in _GROUP_WAITS
        setting = "group_replication_consistency = BEFORE"
    if is_safe:
        return []
    problem = "If several members of this cluster take writes, the outbox and the relay may reorder a key's messages."
    return [Finding("order", "warning", problem, f"Set {setting} on every member, or send all writes to one member.")]


def _risk(problem: str, fix: str) -> Finding:
    return Finding("durability", "warning", problem, fix)


def _postgresql() -> Findings:
    names = ("fsync", "synchronous_commit", "synchronous_standby_names")
    row = (yield Statement("SELECT " + ", ".join(["current_setting(?)"] * len(names)), names)).rows[0]
    settings = dict(zip(names, map(text, row), strict=True))
    found = [_risk(f"{name} is off, {_CRASH}", f"Set {name} = on.") for name in names if settings[name] == "off"]
    waits = settings["synchronous_standby_names"] and settings["synchronous_commit"] != "local"
    if not waits and (yield Statement("SELECT 1 FROM pg_stat_replication LIMIT 1")).rows:
        found.append(_risk(_ASYNCHRONOUS, f"Set synchronous_standby_names and synchronous_commit = on, {_RECONCILE}"))
    return found


def _mysql() -> Findings:
    settings = {text(name): text(value) for name, value in (yield Statement("SHOW GLOBAL VARIABLES")).rows}
    has_log = settings.get("log_bin") == "ON"
    found = [
        _risk(f"{name} is {settings[name]}, {_CRASH}", f"Set {name} = 1.")
        for name in ("innodb_flush_log_at_trx_commit", *(["sync_binlog"] if has_log else []))
        if settings.get(name, "1") != "1"
    ]
    prefixes = ("rpl_semi_sync_source", "rpl_semi_sync_master")
    timeout = next((f"{each}_timeout" for each in prefixes if settings.get(f"{each}_enabled") == "ON"), "")
    is_cluster = settings.get("wsrep_on") == "ON" or settings.get("group_replication_group_name")
    if timeout and number(settings[timeout]) < _SEMI_SYNC_TIMEOUT_MS_MIN:
        problem = f"Replication turns asynchronous after {settings[timeout]} ms without a replica."
        found.append(_risk(problem, f"Set {timeout} longer than any outage."))
    elif has_log and not timeout and not is_cluster:
        found.append(_risk(_ASYNCHRONOUS, f"If there are replicas, use semi-synchronous replication, {_RECONCILE}"))
    return found


def _sqlite() -> Findings:
    mode = text((yield Statement("PRAGMA journal_mode")).rows[0][0])
    level = number((yield Statement("PRAGMA synchronous")).rows[0][0])
    # The libraries sync the commits of the levels between OFF and EXTRA themselves.
    found = [] if level else [_risk(f"synchronous is OFF, {_CRASH}", "Remove PRAGMA synchronous = OFF.")]
    if mode in {"off", "memory"}:
        found.append(_risk(f"journal_mode is {mode}, {_CRASH}", "Set PRAGMA journal_mode = WAL."))
    return found
