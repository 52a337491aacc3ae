"""Keeps the later rows of a key in the source table while an earlier row of that key is rejected."""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

from collections.abc import Collection, Mapping, Sequence

from tallymq._base.records import Outgoing
from tallymq._relay.encoding import Rejection
from tallymq._relay.layout import AS_HEX, REJECTED, TableLayout


def not_held(layout: TableLayout, topics: Collection[str]) -> tuple[str, list[object]]:
    """Return the SQL condition that no rejected row of the same key precedes a row, and its parameters.

    The condition applies only to rows of these topics.
    """
    if not topics or layout.content.keys().isdisjoint({"message_key", "key_bytes"}):
        return "1 = 1", []
    rejected, parameters = layout.retries(), [layout.name, *(each.encode() for each in topics)]
    blocking = f"{REJECTED} WHERE source_table = ? AND {rejected.as_bytes('topic')} IN ({', '.join('?' * len(topics))})"
    blocking += " AND (LENGTH(message_key) > 0 OR LENGTH(key_bytes) > 0)"
    if layout.table != REJECTED:
        return f"{_topic_and_key(layout)} NOT IN (SELECT {_topic_and_key(rejected)} FROM {blocking})", [*parameters]
    key = _topic_and_key(rejected)
    firsts = f"SELECT {key} AS held_key, MIN(id) AS held_id FROM {blocking} AND refusal IS NOT NULL GROUP BY 1"
    return f"NOT EXISTS (SELECT 1 FROM ({firsts}) AS held WHERE held_key = {key} AND held_id < id)", [*parameters]


def _topic_and_key(layout: TableLayout) -> str:
    """Return one hashable SQL expression for a row's topic and key. It is never NULL, and ignores collations."""
    parts = [each for each in ("topic", "message_key", "key_bytes") if each in layout.content]
    topic, *keys = (f"COALESCE({AS_HEX[layout.dialect].format(layout.as_bytes(each))}, '')" for each in parts)
    if layout.dialect == "mysql":
        return f"SHA2(CONCAT({topic}, ' ', {', '.join(keys)}), 256)"
    return f"({topic} || ' ' || {' || '.join(keys)})"


def free_positions(
    rows: Sequence[tuple[object, Mapping[str, bytes] | None]],
    results: Sequence[Outgoing | Rejection],
    topics: Collection[str],
) -> list[int]:
    """Return the positions of a batch's rows that do not follow a rejected row of their key, on these topics."""
    names = {each.encode() for each in topics}
    held: set[tuple[bytes, bytes]] = set()
    free: list[int] = []
    for position, ((_id, values), result) in enumerate(zip(rows, results, strict=True)):
        if values is None and names:
            # The row was too large to read, so its key is unknown here. End the batch with it: the next query holds
            # back the later rows of its key.
            return [*free, position]
        parts = values or {}
        topic, key = parts.get("topic", b""), parts.get("message_key") or parts.get("key_bytes", b"")
        if (topic, key) not in held:
            free.append(position)
        if key and topic in names and isinstance(result, Rejection):
            held.add((topic, key))
    return free
