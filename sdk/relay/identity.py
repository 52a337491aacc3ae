"""Derives a message's outbox id from its source row, so that an inbox knows a row that a failover has brought back.

Taking a new message for a repeat would lose it. A row number is used again after a failover, and a UUID may be that of
an entity with many events. So the id is derived only if the row has two of these: a UUID or ULID, a serial number, and
the time of the INSERT. Otherwise it is random.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

_UNIVERSAL_ID = re.compile(rb"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|[0-7][0-9a-hjkmnp-tv-z]{25}", re.IGNORECASE)
_TIME_OF_DAY = re.compile(rb"\d{10}|\d:\d\d:\d")


def outbox_number(values: Mapping[str, bytes], scope: str, coarse_scope: str) -> str:
    """Return the first 16 digits of a row's outbox id, or an empty string if nothing identifies the row.

    `scope` names the database and the table. `coarse_scope` tells databases of one name apart, and is needed where two
    of them may give a row the same number at the same time.
    """
    identity, serial, created_at = (values.get(part, b"") for part in ("source_id", "serial", "inserted_at"))
    is_universal, is_timed = _UNIVERSAL_ID.fullmatch(identity), _TIME_OF_DAY.search(created_at)
    if not ((serial or is_timed) if is_universal else (serial and is_timed)):
        return ""
    if is_universal:
        coarse_scope = ""
    # Relays of different versions must agree on this. The id's other 16 digits cover the topic, the key and the body.
    parts = [scope.encode(), coarse_scope.encode(), identity, serial, created_at]
    parts += [values.get(part, b"") for part in ("tag", "headers", "deliver_at")]
    return hashlib.sha256(b"".join(b"%d:%b" % (len(each), each) for each in parts)).hexdigest()[:16]
