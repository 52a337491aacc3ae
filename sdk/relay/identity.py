"""Derives a message's outbox id from its source row, so that an inbox knows a row that comes back after a restore.

Taking a new message for a repeat would lose it. A row number is used again after a failover, and a UUID may be that of
an entity with many events. So the id is derived only if the row has two of these: a UUID or ULID, a serial number, and
the time of the INSERT. Otherwise it is random.

Two copies of one database may still write equal rows, so the id also covers the row's epoch: the period for which the
table had one name, in one database, on one server. The epochs are stored in the database. A relay that finds itself in
another place ends the last epoch after the rows that wait there. So restored rows keep their ids, whatever the database
is called now, and new rows get ids that no other copy gives.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

_UNIVERSAL_ID = re.compile(rb"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|[0-7][0-9a-hjkmnp-tv-z]{25}", re.IGNORECASE)
_TIME_OF_DAY = re.compile(rb"\d{10}|\d:\d\d:\d")
_FRACTION = re.compile(rb"\.0*[1-9]")
_FRACTION_OF_MILLISECOND = re.compile(rb"\.\d{3}0*[1-9]")


@dataclass(frozen=True, slots=True)
class Epoch:
    """What the ids of a range of rows are derived from, besides the rows."""

    scope: str
    """The names that the database and the table had. Relays before 0.4.0 use the current ones."""
    salt: str
    """A random value, for rows to which another database of that name may give the same number and time."""
    is_unregistered: bool = False
    """Whether its rows precede the first relay. A backup may have them without the epoch, so `scope` has no database,
    and the salt is used only where the time is too coarse to tell databases apart.
    """
    serial_max: int = 0
    rejected_id_max: int = 0
    """Its last row in the source table, and in tallymq_rejected. The last epoch has no end."""


@dataclass(frozen=True, slots=True)
class Numbering:
    """Gives the rows of a source table, or its retried rows in tallymq_rejected, their numbers."""

    epochs: Sequence[Epoch]
    is_retry: bool = False
    has_exact_clock: bool = False
    """Whether PostgreSQL's clock sets the time of a row."""
    has_microseconds: bool = False
    """Whether any database sets that time, with six digits."""

    def number_of(self, values: Mapping[str, bytes]) -> str:
        """Return the first 16 digits of a row's outbox id, or an empty string if nothing identifies the row."""
        identity, serial, created_at = (values.get(part, b"") for part in ("source_id", "serial", "inserted_at"))
        is_universal, is_timed = _UNIVERSAL_ID.fullmatch(identity), _TIME_OF_DAY.search(created_at)
        if not ((serial or is_timed) if is_universal else (serial and is_timed)):
            return ""
        epoch = self._epoch_of(serial)
        is_exact = self.has_exact_clock
        if epoch.is_unregistered:
            is_exact = bool((_FRACTION if self.has_microseconds else _FRACTION_OF_MILLISECOND).search(created_at))
        salt = "" if is_universal or is_exact else epoch.salt
        # Relays of different versions must agree on this. The id's other digits cover the topic, the key and the body.
        parts = [epoch.scope.encode(), salt.encode(), identity, serial, created_at]
        parts += [values.get(part, b"") for part in ("tag", "headers", "deliver_at")]
        return hashlib.sha256(b"".join(b"%d:%b" % (len(each), each) for each in parts)).hexdigest()[:16]

    def _epoch_of(self, serial: bytes) -> Epoch:
        for epoch in self.epochs[:-1]:
            # A row without a serial number counts as 0, and so belongs to the first epoch.
            if (int(serial) if serial.isdigit() else 0) <= (
                epoch.rejected_id_max if self.is_retry else epoch.serial_max
            ):
                return epoch
        return self.epochs[-1]
