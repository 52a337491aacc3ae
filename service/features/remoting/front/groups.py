"""Reports this server's consumers to the leader of shard 0, and tells them when their group's members change."""

import asyncio
import secrets
from contextvars import Context
from functools import partial

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.codes import Code
from tallymq.service.features.remoting.members import Members
from tallymq.service.features.remoting.operations import OPERATIONS

RETRY_S = 0.5
JOIN_S = 2.0
"""How long a request waits for the leader to learn of its client. Clients wait for 3 s."""


class _Report:
    """One principal's consumers of one group."""

    def __init__(self, principal: Principal, group: str) -> None:
        self.principal = principal
        self.group = group
        self.clients: dict[Client, tuple[str, str]] = {}
        """Each with its id, and the group's name as it writes it."""
        self.members: list[str] = []
        self.error: Refused | None = None
        self.is_outdated = asyncio.Event()
        self.is_answered = asyncio.Event()


class Groups:
    """The consumer groups of all connections, of which there are at most `reports_max`."""

    def __init__(self, core: Core, tasks: Tasks, reports_max: int) -> None:
        self._core = core
        self._tasks = tasks
        self._shares = core.pools.get("remoting_groups", reports_max, "consumer groups", Error.TOO_MANY_STREAMS)
        self._report_members = core.forwarding.call.using(OPERATIONS).bind(Members.report_members)
        self._reports: dict[tuple[Principal, str], _Report] = {}
        self._joined: dict[tuple[Client, str], _Report] = {}

    def join(self, principal: Principal, client: Client, group: str, client_id: str, given: str) -> None:
        """Make a client a member, if it is not one yet. `given` is the group's name on the wire. Raises Refused."""
        # Consumers on different hosts share a report. No authorization depends on the host.
        key = principal._replace(source=""), group
        report = self._reports.get(key)
        if client.is_closed or (report is not None and report.clients.get(client) == (client_id, given)):
            return
        self.leave(client, group)
        if report is None:
            self._shares.require(principal.name)
            report = self._reports[key] = _Report(*key)
            # The task must not inherit the request's deadline.
            Context().run(self._tasks.start, self._keep(report))
        report.clients[client], self._joined[client, group] = (client_id, given), report
        client.on_close[f"group {group}"] = partial(self.leave, client, group)
        report.is_answered.clear()
        report.is_outdated.set()

    def leave(self, client: Client, group: str) -> None:
        """End a client's membership, if it has one."""
        if (report := self._joined.pop((client, group), None)) is not None:
            del report.clients[client]
            client.on_close.pop(f"group {group}", None)
            report.is_outdated.set()

    async def members(self, client: Client, group: str) -> list[str] | None:
        """Return the ids of a group's members, or None if the client is not known to be one. Raises Refused."""
        if (report := self._joined.get((client, group))) is None:
            return None
        client_id, _ = report.clients[client]
        if client_id not in report.members:
            with Tasks() as tasks:
                await asyncio.wait({tasks.start(report.is_answered.wait())}, timeout=JOIN_S)
        if report.error is not None:
            raise report.error
        return report.members if client_id in report.members else None

    async def members_elsewhere(self, principal: Principal, group: str) -> list[str]:
        """Return the ids of a group's members to a caller that has not joined here. Raises Refused."""
        return await self._report_members(principal, group, secrets.randbits(63), [], [])

    async def _keep(self, report: _Report) -> None:
        """Report until the last client has left, or the leader refuses. The next heartbeats then begin again."""
        reporter = secrets.randbits(63)
        try:
            while True:
                report.is_outdated.clear()
                try:
                    await self._report_once(report, reporter)
                except Refused as error:
                    if not error.row.retryable or self._core.draining.begun.is_set():
                        report.error = error
                        return
                    await asyncio.sleep(RETRY_S)
                if not report.clients and not report.is_outdated.is_set():
                    return
        finally:
            del self._reports[report.principal, report.group]
            self._shares.give_back(report.principal.name)
            for client in list(report.clients):
                self.leave(client, report.group)
            report.is_answered.set()

    async def _report_once(self, report: _Report, reporter: int) -> None:
        """Return with the leader's answer, or as soon as the report is outdated. Raises Refused."""
        clients = sorted({client_id for client_id, _ in report.clients.values()})
        with Tasks() as tasks:
            call = tasks.start(self._report_members(report.principal, report.group, reporter, clients, report.members))
            await asyncio.wait({call, tasks.start(report.is_outdated.wait())}, return_when=asyncio.FIRST_COMPLETED)
        if not call.done():
            return
        members = call.result()
        if not report.is_outdated.is_set():
            report.is_answered.set()
        if members != report.members:
            report.members = members
            for client, (_, given) in report.clients.items():
                client.wire.tell(Code.MEMBERS_CHANGED, {"consumerGroup": given})
