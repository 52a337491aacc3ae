"""Finds, before the first message, where the server's settings make releases 0.3.0 and 0.4.0 store different things."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tallymq._db.steps import text
from tallymq.sink import readings
from tallymq.sink.column_types import ZoneUse
from tallymq.sink.drivers import MYSQL_VALUE_MODES
from tallymq.sink.readings import CHOOSE, Ambiguity, ValueOptions
from tallymq.sink.session import Session
from tallymq.sink.values import Parameter


def risks(parameters: Sequence[Parameter], options: ValueOptions, session: Session) -> Iterator[str]:
    """Yield a line for the log about each risk that the options leave open."""
    if any(each.selects_zone for each in parameters):
        yield from _session_zone_risks(options, session)
    if options.reading:
        return
    if not options.zone and not session.is_utc:
        subjects: dict[Ambiguity, set[str]] = {}
        for each in parameters:
            is_exact = each.field.name == "@time" or each.field.key in options.units
            if not is_exact and (ambiguity := _ambiguity(each, session)):
                subjects.setdefault(ambiguity, set()).add(each.place or f":{each.field.name}")
        for ambiguity, names in subjects.items():
            yield (
                f"The server's zone is {session.zone_name}. For {', '.join(sorted(names))}, "
                f"{ambiguity.described(session)}. {CHOOSE}"
            )
    if session.dialect == "mysql":
        modes = text(session.execute("SELECT CONCAT(',', @@global.sql_mode)")).split(",")
        if found := ", ".join(each for each in MYSQL_VALUE_MODES if each in modes):
            yield f"The sink turns the server's SQL mode {found} off, as in 0.4.0; in 0.3.0 it applied. {CHOOSE}"


def _session_zone_risks(options: ValueOptions, session: Session) -> Iterator[str]:
    """Yield the risk of statements that 0.4.0 ran in --time-zone or UTC, and 0.3.0 in the server's zone."""
    zone = str(options.zone or "UTC")
    if options.reading == "database" or zone == ("UTC" if session.is_utc else session.zone_name):
        return
    if not options.zone:
        # In 0.5.0, --reading 0.4 kept the server's zone. Changing that would shift the times that its sinks store.
        yield (
            f"Casts, defaults and functions such as now() use the server's zone, {session.zone_name}, as in 0.3.0 and "
            "0.5.0; in 0.4.0 these statements ran in UTC. --reading 0.4 does not restore that zone. To run them in "
            "UTC, pass --time-zone UTC"
        )
    elif not options.reading:
        yield (
            f"Casts, functions and defaults use --time-zone {zone}, as in 0.4.0; in 0.3.0 they used the server's "
            f"zone, {session.zone_name}. {CHOOSE}"
        )


def _ambiguity(parameter: Parameter, session: Session) -> Ambiguity | None:
    kind = (parameter.type.element or parameter.type).kind
    if parameter.zone_use in (ZoneUse.CAST_AWAY, ZoneUse.COMPUTED):
        return None
    if parameter.zone_use is ZoneUse.HIDDEN:
        return readings.HIDDEN_TIME
    if parameter.zone_use is ZoneUse.DROPPED or (kind == "timestamp" and session.converts_offsets):
        return readings.CONVERTED_OFFSET
    if kind in ("instant", "timetz") or parameter.zone_use is ZoneUse.ADDED:
        return readings.LOCAL_TIME
    return readings.DROPPED_OFFSET if kind == "timestamp" and session.dialect == "postgresql" else None
