"""Logs that a consumer shares its group with a different handler."""

import logging

from tallymq.proto.messaging_pb2 import HandlerConflict

log = logging.getLogger("tallymq")

REPEAT_S = 300.0


class ConflictLog:
    """Logs a conflict once in `REPEAT_S`, although each stream of the consumer reports it every few seconds."""

    def __init__(self) -> None:
        self._logged_s: dict[tuple[str, bool], float] = {}
        self._owes_end = False

    def note(self, conflict: HandlerConflict, now_s: float) -> None:
        """Log a report of the cluster, unless it was logged recently."""
        if not conflict.handlers:
            if self._owes_end:
                log.info("Only one handler consumes topic %s in group %s now", conflict.topic, conflict.consumer_group)
            self._owes_end = False
            return
        self._logged_s = {key: time_s for key, time_s in self._logged_s.items() if now_s - time_s < REPEAT_S}
        if (conflict.message, conflict.is_lasting) not in self._logged_s:
            self._logged_s[conflict.message, conflict.is_lasting] = now_s
            self._owes_end = True
            log.log(logging.ERROR if conflict.is_lasting else logging.WARNING, "%s", conflict.message)
