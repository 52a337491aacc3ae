"""Recognizes runs: the messages of one key that share a lease on a key-ordered topic."""

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from tallymq._consume.leases import Leased
from tallymq._consume.received import Work


class _Tail(NamedTuple):
    """The latest message of a run."""

    leased: Leased
    fencing_token: int


class Runs:
    """Links the messages of each run that one node delivers from one queue.

    A lease may span several deliveries, but the node sends them before those of its next lease.

    With `numbers_tokens`, the n-th message of a run (from 0) gets the fencing token `lease + n`. Only `key_run_max`
    reserves those. A consumer that also sets `key_records_max` cannot tell which of the two the node has applied.
    """

    def __init__(self, held: Mapping[Leased, Work], *, numbers_tokens: bool) -> None:
        self._held = held
        self._numbers_tokens = numbers_tokens
        self._lease = 0
        self._tails: dict[int, _Tail] = {}
        """By key hash, within the latest lease."""

    def add(self, work: Work) -> None:
        """Append a delivered message to its run."""
        if work.leased.lease != self._lease:
            self._lease = work.leased.lease
            self._tails.clear()
        if (tail := self._tails.get(work.message.key_hash)) is not None:
            if self._numbers_tokens:
                work.message = replace(work.message, attempt_token=tail.fencing_token + 1)
            if (previous := self._held.get(tail.leased)) is not None:
                previous.next_in_run = work
        self._tails[work.message.key_hash] = _Tail(work.leased, work.message.attempt_token)


def rest_of_run(work: Work) -> list[Work]:
    """Return the messages that wait behind `work` in its run."""
    rest = []
    later = work.next_in_run
    while later is not None:
        if not later.running:
            rest.append(later)
        later = later.next_in_run
    return rest
