"""A redrive or deletion of many dead letters, page by page. `tally.admin` makes its calls."""

from __future__ import annotations

import time
from typing import Any

from tallymq.proto import admin_pb2 as pb

PAGE_MAX = 1_000
PAGES_PER_S = 10
RATE_MAX = 1_000_000

Request = pb.RedriveDeadLettersRequest | pb.DiscardDeadLettersRequest


class Walk:
    """Until `is_done`: wait `pause_s`, send `request`, and pass the reply to `answered`.

    A dry run fixes each page before it is handled, so a call can be retried without handling more. Each page then waits
    for its share of `rate` after the reply to the previous one, so the rate is not exceeded even to catch up.
    """

    def __init__(self, request: Request, rate: int | None = None) -> None:
        self.request = request
        self.count = 0
        """The dead letters of the finished pages, including any that a lost call or another operator handled."""
        self.is_done = False
        self.time_ms = 0
        """The latest time at which a page was selected."""
        self._only_counts, self._rate = request.dry_run, None if request.dry_run else rate
        self._planned = 0
        self._handled_s = time.monotonic()
        request.dry_run = True
        request.limit = PAGE_MAX if self._rate is None else min(max(self._rate // PAGES_PER_S, 1), PAGE_MAX)

    @property
    def pause_s(self) -> float:
        """How long to wait before the next call."""
        if self._rate is None or self.request.dry_run:
            return 0.0
        return max(self._handled_s + self._planned / self._rate - time.monotonic(), 0.0)

    def answered(self, reply: pb.HandledDeadLetters) -> None:
        """Prepare the next request."""
        request = self.request
        if request.dry_run:
            self._planned, self.time_ms = reply.count, max(self.time_ms, reply.time_ms)
            if reply.count and not self._only_counts:
                request.after, request.dry_run = reply.page, False
                return
        else:
            self._handled_s = time.monotonic()
        self.count += self._planned
        request.after, request.dry_run, self.is_done = reply.next, True, not reply.next


def new_walk(rate: int | None, *, redrives: bool, **selection: Any) -> Walk:  # noqa: ANN401 - fields of the request
    """Return a redrive or a deletion of the selected dead letters."""
    return Walk((pb.RedriveDeadLettersRequest if redrives else pb.DiscardDeadLettersRequest)(**selection), rate)
