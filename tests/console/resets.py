"""Compares the plan of each kind of reset with what a consumer then receives."""

import re

from tallymq._base.formats import time_text
from tallymq.service.fronts.http.console.visit import url

KINDS = {
    "earliest": (6, 0, [*range(10)]),
    "back to a time": (3, 0, [*range(3, 10)]),
    "back to an offset": (4, 0, [*range(2, 10)]),
    "ahead to a time": (0, 2, [8, 9]),
    "ahead to an offset": (0, 1, [7, 8, 9]),
    "latest": (0, 4, []),
}
"""How many messages each kind replays and skips, and the messages that follow it."""


class Stream:
    """A queue with the messages 0 to 9, of which a group has finished six. Both have the same name.

    Another group's redrives lie after the messages 3 and 7.
    """

    def __init__(self, http, name):
        self._http = http
        self.name = name

    async def fill(self):
        await self._http.ok(f"PUT /v1/topics/{self.name}", json={"queue_count": 1})
        await self._publish(0, 1, 2)
        self._early = await self._new_time()
        await self._publish(3)
        await self._redrive_for_another_group()
        await self._publish(4, 5)
        await self._http.ok("POST /v1/ack", json={"receipts": [each["receipt"] for each in await self._receive()]})
        await self._publish(6, 7)
        await self._redrive_for_another_group()
        self._late = await self._new_time()
        await self._publish(8, 9)

    async def plan(self, tab, kind):
        """Return the form of a reset, and how many messages it says that it replays and skips."""
        typed = {
            "back to a time": {"to": "time", "time": self._early},
            "back to an offset": {"to": "offset", "offset": "2"},
            "ahead to a time": {"to": "time", "time": self._late},
            "ahead to an offset": {"to": "offset", "offset": "11"},
        }.get(kind, {"to": kind})
        form = await (await tab.form(url("group/reset", name=self.name, topic=self.name))).submit(**typed)
        counts = re.search(r"It gets (\d+) messages? again.*It skips up to (\d+)", form.text)
        return form, (int(counts[1]), int(counts[2]))

    async def received(self):
        """Return the group's messages up to one that is published now."""
        await self._publish(-1)
        bodies = []
        while -1 not in bodies:
            bodies += [int(each["body"]) for each in await self._receive()]
        return bodies[:-1]

    async def _publish(self, *numbers):
        await self._http.ok(
            "POST /v1/messages", json={"messages": [{"topic": self.name, "body": str(n)} for n in numbers]}
        )

    async def _receive(self, group=None):
        path = f"/v1/topics/{self.name}/groups/{group or self.name}/receive?max_messages=99&wait_ms=30000"
        return (await self._http.ok(f"POST {path}"))["messages"]

    async def _redrive_for_another_group(self):
        receipts = [each["receipt"] for each in await self._receive("other")]
        await self._http.ok("POST /v1/nack", json={"receipts": receipts, "dead_letter": True})
        await self._http.ok(f"POST /v1/topics/{self.name}/groups/other/dead-letters/redrive")

    async def _new_time(self):
        """Return a time after every message so far, and wait until it is well in the past."""

        async def now_ms():
            await self._http.ok("PUT /v1/groups/other")
            return (await self._http.ok("GET /v1/groups/other"))["time_ms"]

        # The clocks of two shards may differ a little.
        time_ms = await now_ms() + 20
        while await now_ms() < time_ms + 20:
            pass
        return time_text(time_ms)
