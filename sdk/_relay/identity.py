"""Derives a message's outbox id from its source row, so that an inbox recognizes a row that a restore brings back.

Mistaking a new message for a repeat would lose the message, and no single column rules that out: a serial number is
used again after a failover, and a UUID may identify an entity that has many events. So the id is derived only if the
row has two of these: a UUID or ULID, a serial number, and the time of the INSERT. Otherwise the id is random.

Two copies of one database may still write equal rows, so the id also covers the row's epoch: the period for which the
table had one name, in one database, on one server. The epochs are stored in the database. When a relay finds that the
table's name, database or server has changed, it ends the last epoch after the rows that are waiting, and begins a new
epoch. So restored rows keep their ids, whatever the database is called now, and new rows get ids that no other copy of
the database produces.
"""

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
    """The values that go into the outbox ids of a range of rows, besides the contents of each row."""

    scope: str
    """The names that the database and the table had during the epoch."""
    salt: str
    """A random value, for rows to which another database of that name may give the same number and time."""
    is_unregistered: bool = False
    """Whether the epoch's rows were written before any relay ran. A backup may hold those rows without the epoch, and
    must give them the same ids. So `scope` names no database, and the salt is used only if the row's time is too coarse
    to tell databases apart.
    """
    serial_max: int = 0
    rejected_id_max: int = 0
    """The epoch's last row in the source table (`serial_max`) and in tallymq_rejected. The last epoch has no end."""


@dataclass(frozen=True, slots=True)
class Numbering:
    """Computes the first half of the outbox id for rows of a source table, or for its rows in tallymq_rejected."""

    epochs: Sequence[Epoch]
    is_retry: bool = False
    has_exact_clock: bool = False
    """Whether PostgreSQL's clock sets the time of a row."""
    has_microseconds: bool = False
    """Whether the database, of whichever kind, sets the time of a row with six fractional digits."""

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
        # Relays of all versions must compute the same digits. The id's other digits cover the topic, the key and the
        # body.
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
