"""Check the deliveries and positions of consumer groups.

nonmonotonic-internal   first attempts within one delivery are not in ascending offset order
nonmonotonic-external   a consumer received the first attempt of an offset after a later offset, unless a node may
                        have released it from a blocked stream
skip-internal           first attempts within one delivery skip an offset that holds a message
skip-external           a group drained a queue and missed a message, but received a later one
unobserved              a group drained a queue and missed the messages at its end
offset-backwards        a group's position moved backwards
acknowledged-delivered  a message was redelivered after its acknowledgement had succeeded
"""

from collections.abc import Iterator
from itertools import pairwise

from tests.workloads.checker_seen import Anomaly, GroupPosition, Seen
from tests.workloads.history import Deliver, Outcome


def anomalies(seen: Seen) -> Iterator[Anomaly]:
    """Yield the anomalies of consumer groups. `checker_resets` covers the positions that were reset."""
    for seat in sorted({*seen.deliveries, *seen.stands, *seen.drained} - seen.resets.keys()):
        deliveries = sorted(seen.deliveries[seat], key=lambda one: one.ended_us)
        yield from _order(seen, seat, deliveries)
        yield from _missed(seen, seat, deliveries)
        yield from _backwards(seen, seat)
        yield from _again(seen, seat, deliveries)


def duplicate_deliveries(seen: Seen) -> int:
    """Count the deliveries of messages that the same group had already received."""
    count = 0
    for deliveries in seen.deliveries.values():
        ids = [record.id for delivery in deliveries for record in delivery.records]
        count += len(ids) - len(set(ids))
    return count


def _order(seen: Seen, seat: GroupPosition, deliveries: list[Deliver]) -> Iterator[Anomaly]:
    there = seen.at.get(seat[1:], {})
    highest: dict[str, int] = {}
    for delivery in deliveries:
        first = [record.offset for record in delivery.records if record.attempt == 1]
        may_be_released = any(each.began_us <= delivery.ended_us <= each.ended_us for each in seen.blocked)
        if first and first[0] < highest.get(delivery.client, -1) and not may_be_released:
            text = f"{delivery.client} of {_name(seat)} got {first[0]} after {highest[delivery.client]}"
            yield Anomaly("nonmonotonic-external", text)
        for before, after in pairwise(first):
            if after <= before:
                yield Anomaly("nonmonotonic-internal", f"{_name(seat)} got {after} behind {before} in one delivery")
            elif any(offset in there for offset in range(before + 1, after)):
                yield Anomaly("skip-internal", f"{_name(seat)} got {after} right behind {before} in one delivery")
        highest[delivery.client] = max([highest.get(delivery.client, -1), *first])


def _missed(seen: Seen, seat: GroupPosition, deliveries: list[Deliver]) -> Iterator[Anomaly]:
    log = seen.logs.get(seat[1:])
    if log is None or seat not in seen.drained:
        return
    got = {record.offset for delivery in deliveries for record in delivery.records}
    # On a trimmed queue, a group need not receive anything before its first message.
    begin = max(min(got, default=log.next_offset), log.first_offset) if log.first_offset else 0
    for offset in range(begin, log.next_offset):
        if offset not in got:
            kind = "skip-external" if max(got, default=-1) > offset else "unobserved"
            yield Anomaly(kind, f"{_name(seat)} took all there was, and never got {offset}")


def _backwards(seen: Seen, seat: GroupPosition) -> Iterator[Anomaly]:
    turns = [(stand.ended_us, 1, number) for number, stand in enumerate(seen.stands[seat])]
    turns += [(stand.began_us, 0, number) for number, stand in enumerate(seen.stands[seat])]
    floor_offset = next_offset = 0
    owed: dict[int, tuple[int, int]] = {}
    for _, is_end, number in sorted(turns):
        stand = seen.stands[seat][number]
        if not is_end:
            owed[number] = (floor_offset, next_offset)
            continue
        if stand.floor_offset < owed[number][0] or stand.next_offset < owed[number][1]:
            text = f"{_name(seat)} stands at {stand.floor_offset}/{stand.next_offset} after {owed[number]}"
            yield Anomaly("offset-backwards", text)
        floor_offset = max(floor_offset, stand.floor_offset)
        next_offset = max(next_offset, stand.next_offset)


def _again(seen: Seen, seat: GroupPosition, deliveries: list[Deliver]) -> Iterator[Anomaly]:
    done_us: dict[int, int] = {}
    for acknowledge in seen.acknowledges[seat]:
        if acknowledge.outcome is Outcome.OK:
            for offset in acknowledge.offsets:
                done_us[offset] = min(done_us.get(offset, acknowledge.ended_us), acknowledge.ended_us)
    for delivery in deliveries:
        for record in delivery.records:
            # Count only fetches that began after the acknowledgement: an earlier delivery may have been delayed.
            if delivery.began_us > done_us.get(record.offset, delivery.began_us):
                yield Anomaly("acknowledged-delivered", f"{_name(seat)} got {record.offset} again, which it had done")


def _name(seat: GroupPosition) -> str:
    return f"{seat[0]} on {seat[1]}/{seat[2]}"
