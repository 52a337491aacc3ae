"""Warns when no node of the cluster answers, because a caller that waits, or an idle consumer, sees no error."""

import asyncio
import logging
from enum import Enum, auto

from tallymq._transport.channel import Channels
from tallymq._transport.routing.path import Path
from tallymq.exceptions import TallyError
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

NO_SERVER_S = 1.0
"""Warn if no server could be reached for this long after the first attempt. Calls go on waiting: it may be starting."""


class _Startup(Enum):
    """The state of the warning that there is no server, which a client logs at most once."""

    ARMED = auto()
    SCHEDULED = auto()
    OFF = auto()


class OutageLog:
    """Without `warns`, it reports only that another cluster answers."""

    def __init__(self, channels: Channels, path: Path, *, warns: bool) -> None:
        self._channels = channels
        self._path = path
        self._startup = _Startup.ARMED if warns else _Startup.OFF
        self.has_named_other_cluster = False
        """Whether the log says, since the last reply, that only another cluster's nodes answer."""

    def failed(self, problem: TallyError, errors: list[TallyError], began: float) -> None:
        """Note that a refresh, which `began` in loop time, got these errors from all servers."""
        if not self.has_named_other_cluster and any(error.name == Error.OTHER_CLUSTER for error in errors):
            self.has_named_other_cluster = True
            log.warning("%s", problem.message)
        if self._startup is _Startup.ARMED:
            self._startup = _Startup.SCHEDULED
            asyncio.get_running_loop().call_at(began + NO_SERVER_S, self._warn_of_no_server)

    def close(self) -> None:
        """Drop a scheduled warning."""
        self._startup = _Startup.OFF

    def _warn_of_no_server(self) -> None:
        if self._startup is _Startup.OFF or self._path.last_good:
            return
        errors = self._channels.connect_errors()
        if errors.keys() >= set(self._path.seeds):
            log.warning(
                "No TallyMQ server answers. Start one with `tallymqd`, or correct the address. Still trying: %s",
                " ".join(errors.values()),
            )
