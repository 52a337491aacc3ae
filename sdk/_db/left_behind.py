"""Names the producer groups whose work lies untouched in this client's database, as a renamed service leaves it.

The client never takes such work over, because the other group may be a second service that is only down.
"""

import logging
from collections.abc import Callable, Mapping

from tallymq._base.clock import monotonic
from tallymq._db.background_sql import BackgroundSql, Make
from tallymq.types import Health

log = logging.getLogger("tallymq")

LOOK_S = 15.0
"""The shortest interval between two looks. A group is named if its work is the same at both."""
REPEAT_S = 60.0
"""How often a lasting problem is logged."""
GROUPS_MAX = 32
"""The most other groups that one look covers."""

Work = Mapping[str, object]
"""For each other group that has unfinished work, a value that changes whenever a client of that group works on it."""


class LeftBehind:
    """`look` finds the other groups' work, and `describe` returns a group's problem. Belongs to the engine's loop."""

    def __init__(self, database: BackgroundSql, look: Make[Work], describe: Callable[[str], str]) -> None:
        self._database = database
        self._look = look
        self._describe = describe
        self._last: Work = {}
        self._look_time = 0.0
        self._log_time = 0.0
        self._problems: tuple[str, ...] = ()

    async def check(self) -> None:
        """Look again, if that is due. Raises TimeoutError or a driver error."""
        if monotonic() < self._look_time:
            return
        try:
            found = await self._database.run_in_time(self._look)
        finally:
            # Also after an error. A look that keeps failing must not fail each of its caller's rounds.
            now = monotonic()
            self._look_time = now + LOOK_S
        problems = tuple(self._describe(group) for group, work in found.items() if self._last.get(group) == work)
        if problems and (problems != self._problems or now >= self._log_time):
            self._log_time = now + REPEAT_S
            for problem in problems:
                log.error("%s", problem)
        self._last = found
        self._problems = problems

    @property
    def groups(self) -> list[str]:
        """The other groups that had unfinished work at the last look."""
        return list(self._last)

    def health(self) -> Health:
        """Return its part of the client's health, which affects neither probe. Thread-safe."""
        problems = self._problems
        return Health(is_live=True, problems=problems, background_problems=problems)
