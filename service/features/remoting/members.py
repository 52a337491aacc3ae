"""The consumers of each group, as the leader of shard 0 knows them. They divide the queues by this list.

Every server with consumers of a group keeps a `report_members` call open. Nothing is replicated: a new leader learns
the members from those calls.
"""

import asyncio
from dataclasses import dataclass, field

from tallymq.proto.broker_logic.validation import check_items, check_name, check_text
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.remoting.model import CLIENT_ID_LENGTH_MAX, MEMBERS_MAX

HOLD_S = 1.5
"""The length of one call: below the time after which a forwarded call is sent again."""
EXPIRY_S = 6.0
"""How long a report lasts. After that its server is taken to be gone."""
GATHER_S = 3.0
"""How long a new leader waits for the other reports before it shortens a list that a server already has."""


@dataclass
class _Group:
    reports: dict[int, tuple[list[str], asyncio.TimerHandle]] = field(default_factory=dict)
    members: list[str] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class Members:
    """The reports that this node has got in its current term."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._groups: dict[str, _Group] = {}
        self._term = -1
        self._complete_s = 0.0

    async def report_members(
        self, principal: Principal, group: str, reporter: int, clients: list[str], known: list[str]
    ) -> list[str]:
        """Take one server's consumers, and return all of the group once they differ from `known`, or after `HOLD_S`.

        `reporter` is a random number that the server keeps for its reports on this group. Raises Refused.
        """
        check_name(group, "consumer_group")
        check_items(len(clients), 0, MEMBERS_MAX, "consumers of a group")
        for client in clients:
            check_text(client, 1, CLIENT_ID_LENGTH_MAX, "client id")
        metadata, now_s = self._cluster.metadata, asyncio.get_running_loop().time
        self._cluster.require_leader(metadata)
        if metadata.term != self._term:
            self._term, self._complete_s = metadata.term, now_s() + GATHER_S
        state = self._store(group, reporter, clients)
        if clients and self._members(state, known) == known:
            with Tasks() as tasks:
                await tasks.until_first(self._draining, tasks.start(state.changed.wait()), timeout_s=HOLD_S)
        return self._members(state, known)

    def _members(self, state: _Group, known: list[str]) -> list[str]:
        if asyncio.get_running_loop().time() < self._complete_s:
            return sorted({*state.members, *known})
        return state.members

    def _store(self, group: str, reporter: int, clients: list[str]) -> _Group:
        state = self._groups.get(group) or _Group()
        before = state.reports.get(reporter)
        if clients != (before[0] if before else []):
            others = (each for number, (each, _) in state.reports.items() if number != reporter)
            members = sorted(set(clients).union(*others))
            check_items(len(members), 0, MEMBERS_MAX, "consumers of a group")
            state.members = members
            state.changed.set()
            state.changed = asyncio.Event()
        if before:
            state.reports.pop(reporter)[1].cancel()
        if clients:
            expiry = asyncio.get_running_loop().call_later(EXPIRY_S, self._store, group, reporter, [])
            state.reports[reporter] = clients, expiry
        if state.reports:
            self._groups[group] = state
        else:
            self._groups.pop(group, None)
        return state
