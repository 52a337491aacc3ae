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
    """Yield a line for the log about each risk, unless the user has chosen a reading."""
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
    zone = str(options.zone or "UTC")
    if any(each.selects_zone for each in parameters) and zone != ("UTC" if session.is_utc else session.zone_name):
        if options.zone:
            yield (
                f"Casts, functions and defaults use --time-zone {zone}, as in 0.4.0; in 0.3.0 they used the server's "
                f"zone, {session.zone_name}. {CHOOSE}"
            )
        else:
            yield (
                f"Casts, functions and defaults use the server's zone, {session.zone_name}, as in 0.3.0; in 0.4.0 "
                "these statements ran in UTC. To run them in UTC, pass --time-zone UTC. Any --reading ends this message"
            )
    if session.dialect == "mysql":
        modes = text(session.execute("SELECT CONCAT(',', @@global.sql_mode)")).split(",")
        if found := ", ".join(each for each in MYSQL_VALUE_MODES if each in modes):
            yield f"The sink turns the server's SQL mode {found} off, as in 0.4.0; in 0.3.0 it applied. {CHOOSE}"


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
