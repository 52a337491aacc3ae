"""This node's view of the cluster: its shards and their leaders, the other nodes, and the topics."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Protocol
from weakref import WeakValueDictionary

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog import errors as raftlog_errors
from tallymq.raftlog.apply.proposals import Part
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.proposal_future import outcome_of
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.revocation import Revocations
from tallymq.service.core import current_change, leaderless
from tallymq.service.core.errors import Error, Refused, from_exception, from_outcome
from tallymq.service.core.host import Host, Shard
from tallymq.service.core.links import LinkMap
from tallymq.service.core.member_versions import MemberVersions
from tallymq.service.core.read_marks import ReadMarks
from tallymq.service.core.shares.time_slices import SharedTimeSlice, answer_of
from tallymq.service.core.signals import Signal
from tallymq.service.core.survey import ask_each
from tallymq.txn.model import outcomes
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Command
from tallymq.txn.model.layout import Layout
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import MetadataChanged
from tallymq.txn.queries import lookup

TOPIC_WAIT_S = 1.0
"""How long a follower of the metadata shard waits for an unknown topic, which may just have been created."""
TOPICS_CACHED_MAX = 10_000


class RemoteQueries(Protocol):
    """Queries shards on other nodes. Implemented in `peers.remote_shards`."""

    async def ask[Answer](
        self, question: Callable[..., Answer | Awaitable[Answer]], shard: Shard, arguments: tuple[object, ...]
    ) -> Answer:
        """Return the answer of a shard's leader. Raises Refused."""


class Charges(Protocol):
    """Applies the quotas on what tenants store. Implemented, and described, in `quotas.charges`."""

    def admit(self, shard: Shard, command: Command) -> Sequence[tuple[str, int]]:
        """Return the bytes that a command stores, by tenant. Raises Refused."""

    def count(self, sizes: Sequence[tuple[str, int]]) -> None:
        """Count what `admit` returned."""

    def full(self, name: str, principal: str) -> str:
        """Return the subject whose quota keeps a principal from storing more under a name, or ""."""

    def require_space(self, name: str, principal: str) -> None:
        """Raise Refused if `full` finds a subject."""

    def admit_group(self, name: str) -> None:
        """Raise Refused unless a group exists or may be created."""


class Cluster:
    """Looks up shards, nodes and topics, and proposes commands."""

    def __init__(
        self,
        *,
        node: str,
        name: str,
        host: Host,
        nodes: Sequence[NodeAddress],
        now_ms: Callable[[], int],
        wall_ms: Callable[[], int] | None = None,
        replication_factor: int = VOTERS_MAX,
        holds_upgrades: Callable[[str], bool] = lambda _: False,
    ) -> None:
        """`replication_factor` is the one that the cluster was created with.

        `now_ms` schedules the controllers, and never jumps. `wall_ms` is only reported; it is `now_ms` if not given.
        `holds_upgrades` says whether this node, or a connected one, has the setting `hold_upgrades`.
        """
        self.node = node
        self.name = name
        self.host = host
        self.initial_replication_factor = replication_factor
        self.layout = Layout()
        """The newest layout that this node has applied. The wiring keeps this current."""
        self.remote_shards: RemoteQueries | None = None
        """Set by the wiring, because it answers the queries of peers from this object."""
        self.charges: Charges | None = None
        """Set while there are tenants or quotas."""
        self.leaderless = leaderless.Leaderless(host)
        self.links = LinkMap()
        self.read_marks = ReadMarks(now_ms)
        self.query_slice = SharedTimeSlice()
        self.nodes: tuple[NodeAddress, ...] = ()
        self.revocations = Revocations()
        """The certificates of nodes that have left. The registry controller keeps this current."""
        self.now_ms = now_ms
        self.wall_ms = wall_ms or now_ms
        self.knows_time = False
        """Whether `clock_ms` comes from a leader. Until then it is this node's wall clock."""
        self._client_addresses: dict[str, str] = {}
        self.set_nodes(nodes)
        self._topics: dict[str, TopicInfo] = {}
        self._metadata_changed = asyncio.Event()
        self._route_changed = asyncio.Event()
        self.leader_changed = Signal[[int]]()
        """Announces a shard once this node has learned of its new leader, or is ready to lead it."""
        self.leader_changed.subscribe(lambda _: self._wake_route_waiters())
        # Weak, so that an event goes with its last waiter: its queue may never grow again.
        self._growth = WeakValueDictionary[tuple[str, int], asyncio.Event]()
        self.versions = MemberVersions(node, host, self.held, holds_upgrades)

    @property
    def shards(self) -> Mapping[int, Shard]:
        """All shards of this node."""
        return self.host.shards

    @property
    def metadata(self) -> Shard:
        """The shard that stores topics and groups."""
        return self.host.shards[METADATA_SHARD]

    @property
    def clock_ms(self) -> int:
        """Shard time: that of a shard led here, if there is one."""
        return next((shard for shard in self.host.shards.values() if shard.is_leader), self.metadata).clock_ms

    def set_nodes(self, nodes: Sequence[NodeAddress]) -> None:
        """Replace the list of nodes and their addresses."""
        self.nodes = tuple(nodes)
        self._client_addresses = {address.node: address.client_address for address in nodes}

    @property
    def replication_factor(self) -> int:
        """The number of replicas of all shards but the metadata shard."""
        return self.layout.replication_factor or self.initial_replication_factor

    @property
    def is_fully_replicated(self) -> bool:
        """Whether every node is meant to have a replica of every shard.

        If so, a node answers queries from its own replicas, even while they catch up or have no leader. The answer may
        be stale, but it is available when no other node is. This ends for good once the replication factor changes.
        """
        return self.initial_replication_factor == VOTERS_MAX and not self.layout.replication_factor

    def holds(self, shard: Shard) -> bool:
        """Return whether this node has a replica of a shard. If not, its view, members and health are meaningless.

        With full replication, a node that is still waiting for its replicas counts as having them.
        """
        return self.is_fully_replicated or self.host.membership(shard.number) != "none"

    def held(self) -> list[Shard]:
        """Return the shards that have a replica on this node."""
        return [shard for shard in self.host.shards.values() if self.holds(shard)]

    async def query[*Given, Answer](
        self, question: Callable[[Shard, *Given], Answer | Awaitable[Answer]], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Query the local replica if it is usable, otherwise the leader. Raises Refused, such as NOT_LEADER.

        `question` must be one of the queries registered in `service.peers`, and `arguments` are its positional ones.
        """
        if self.can_answer_locally(shard):
            return await answer_of(question(shard, *arguments))
        return await self.ask_leader(question, shard, *arguments)

    async def ask_leader[*Given, Answer](
        self, question: Callable[[Shard, *Given], Answer | Awaitable[Answer]], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Query a shard's leader on another node. Raises Refused; NOT_LEADER if there is none."""
        assert self.remote_shards is not None, "set by the wiring"
        return await self.remote_shards.ask(question, shard, arguments)

    async def query_leader[*Given, Answer](
        self, question: Callable[[Shard, *Given], Answer | Awaitable[Answer]], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Query a shard's leader, here or elsewhere, so that the answer reflects all acknowledged writes."""
        if not shard.is_leader:
            return await self.ask_leader(question, shard, *arguments)
        await self.catch_up(shard)
        await self.query_slice.pause()
        return await answer_of(question(shard, *arguments))

    async def query_time_sliced[*Given, Answer](
        self, question: Callable[[Shard, *Given], Answer], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Like `query`, for queries that take milliseconds: local ones share a time slice per loop iteration."""
        if self.can_answer_locally(shard):
            await self.query_slice.pause()
        return await self.query(question, shard, *arguments)

    async def query_each[*Given, Answer](
        self,
        question: Callable[[Shard, *Given], Answer | Awaitable[Answer]],
        shards: Sequence[Shard],
        *arguments: *Given,
    ) -> tuple[dict[int, Answer], dict[int, Refused]]:
        """Query shards concurrently. Return the answers and the errors, each by shard number."""
        here = {
            shard.number: await answer_of(question(shard, *arguments))
            for shard in shards
            if self.can_answer_locally(shard)
        }
        others = [shard for shard in shards if shard.number not in here]
        answers, refused = await ask_each(lambda shard: self.query(question, shard, *arguments), others)
        return {**here, **answers}, refused

    async def query_all[*Given, Answer](
        self,
        question: Callable[[Shard, *Given], Answer | Awaitable[Answer]],
        shards: Sequence[Shard],
        *arguments: *Given,
    ) -> dict[int, Answer]:
        """Like `query_each`, but raises Refused unless every shard answers."""
        answers, errors = await self.query_each(question, shards, *arguments)
        if errors:
            raise errors[min(errors)]
        return answers

    async def query_available[Answer](
        self, ask: Callable[[Shard], Awaitable[Answer]], shards: Sequence[Shard]
    ) -> tuple[dict[int, Answer], list[int]]:
        """Query shards concurrently. Return the answers by shard number, and the shards that have long had no leader.

        Raises Refused if a retry may succeed. That includes a leaderless metadata shard: all nodes have a replica of
        it, so this node is probably the one that is partitioned, and another node knows more.
        """
        answers, refused = await ask_each(ask, shards)
        without_leader = self.leaderless.for_ms(leaderless.ELECTION_WAIT_MS) - {METADATA_SHARD}
        for number, error in refused.items():
            if number not in without_leader:
                raise error
        return answers, [*refused]

    def can_answer_locally(self, shard: Shard) -> bool:
        """Return whether to query the local replica. Without full replication it must lead or be caught up."""
        return self.is_fully_replicated or (self.holds(shard) and (shard.is_leader or shard.is_following))

    def data_shards(self) -> list[Shard]:
        """Return the shards that may get new queues.

        With partial replication the metadata shard gets none: it is on all nodes, so messages cost most there.
        """
        return [
            shard
            for shard in self.host.shards.values()
            if shard.number != METADATA_SHARD or self.is_fully_replicated or len(self.host.shards) == 1
        ]

    def nodes_low_on_space(self) -> set[str]:
        """Return the nodes without disk space for new replicas. Only the metadata shard's leader knows them all."""
        found = {peer.member for peer in self.metadata.peer_progress() if peer.lacks_space or peer.rejects_new_replicas}
        is_short = self.host.write_error is not None or self.host.rejects_new_replicas
        return found | {self.node} if is_short else found

    def led(self) -> list[Shard]:
        """Return the shards that this node leads."""
        return [shard for shard in self.host.shards.values() if shard.is_leader]

    def shard_of_handle(self, number: int) -> Shard:
        """Return the shard that a handle names. Raises Refused WRONG_HANDLE if there is none."""
        shard = self.host.shards.get(number)
        if shard is None:
            if not self.metadata.is_leader and not self.metadata.is_following:
                # The shard may have been added while this node was down or cut off.
                raise self.not_leader(self.metadata)
            raise Refused(Error.WRONG_HANDLE, f"there is no shard {number}")
        return shard

    def require_leader(self, shard: Shard) -> None:
        """Raise Refused NOT_LEADER unless this node leads the shard."""
        if not shard.is_leader:
            raise self.not_leader(shard)

    def not_leader(self, shard: Shard) -> Refused:
        """Return the error that redirects the caller to the leader of `shard`."""
        leader = shard.leader
        detail = f"shard {shard.number}"
        if leader == self.node:
            return Refused(Error.NOT_LEADER, detail)
        return Refused(Error.NOT_LEADER, detail, self._client_addresses.get(leader, ""), leader=leader)

    def client_address(self, node: str) -> str:
        """Return where clients reach `node`, "" if unknown."""
        return self._client_addresses.get(node, "")

    def propose(
        self, shard: Shard, command: Command, bodies: Sequence[bytes] = (), *, may_linger: bool = False
    ) -> asyncio.Future[Result]:
        """Propose a command. Raises Refused if it certainly was not proposed; the future may raise raftlog errors.

        With `may_linger`, a command without bodies waits briefly to share the next proposal's entry.
        """
        if may_linger:
            return self._propose(shard, command, shard.piggyback)
        return self._propose(shard, command, shard.propose, bodies)

    def propose_joined(self, shard: Shard, whole: Command, parts: Sequence[Part]) -> asyncio.Future[Sequence[Result]]:
        """Like `propose`, for commands that share one entry. `whole` has the batches or decisions of them all."""
        return self._propose(shard, whole, shard.propose_joined, parts)

    def _propose[*Given, Proposed](
        self, shard: Shard, command: Command, propose: Callable[[Command, *Given], Proposed], *arguments: *Given
    ) -> Proposed:
        if not shard.is_leader:
            raise self.not_leader(shard)
        sizes = () if self.charges is None else self.charges.admit(shard, command)
        try:
            self.versions.raise_to_minimum(shard)
            future = propose(command, *arguments)
        except raftlog_errors.NotLeader:
            raise self.not_leader(shard) from None
        except raftlog_errors.RaftLogError as error:
            raise from_exception(error) from error
        if sizes and self.charges is not None:
            self.charges.count(sizes)
        return future

    def error_of(self, shard: Shard, error: BaseException) -> Refused:
        """Return the error to report when a proposal to `shard` failed with `error`."""
        if isinstance(error, raftlog_errors.NotLeader):
            return self.not_leader(shard)
        return from_exception(error)

    async def ask(self, shard: Shard, command: Command, *, may_linger: bool = False) -> Result:
        """Return the result of `command`, which may be a rejection. Raises Refused if the proposal failed."""
        change = current_change.current.get()
        if change is not None and (unchanged := await change.before(shard, command)) is not None:
            return unchanged
        future = self.propose(shard, command, may_linger=may_linger)
        try:
            return await outcome_of(future)
        except Exception as error:
            raise self.error_of(shard, error) from error

    async def require(self, shard: Shard, command: Command, *, may_linger: bool = False) -> Result:
        """Like `ask`, but also raises Refused if the state machine rejects the command."""
        result = await self.ask(shard, command, may_linger=may_linger)
        if isinstance(result, outcomes.Rejection):
            raise from_outcome(result)
        return result

    async def catch_up(self, shard: Shard) -> None:
        """Return once the view of a shard led here reflects all acknowledged writes. Raises Refused NOT_LEADER.

        This is ReadIndex: no entry is stored, and concurrent calls share one quorum check.
        """
        self.require_leader(shard)
        try:
            await shard.read_barrier()
        except raftlog_errors.RaftLogError as error:
            raise self.error_of(shard, error) from error

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """Drop the changed topics from the cache, and wake the calls that wait for a topic."""
        for name in list(self._topics) if changed.everything else changed.topics:
            self._topics.pop(name, None)
        self._metadata_changed.set()
        self._metadata_changed = asyncio.Event()
        self._wake_route_waiters()

    def _wake_route_waiters(self) -> None:
        self._route_changed.set()
        self._route_changed = asyncio.Event()

    async def wait_for_route_change(self) -> None:
        """Return after the next change of the metadata, or once any shard has a new leader."""
        await self._route_changed.wait()

    def queue_grew(self, topic: str, queue: int) -> None:
        """Wake the callers of `wait_for_growth`."""
        grown = self._growth.pop((topic, queue), None)
        if grown is not None:
            grown.set()

    def wait_for_growth(self, topic: str, queue: int) -> Coroutine[Any, Any, object]:
        """Return a coroutine that ends once the queue has grown since this call, however late it is awaited."""
        return self._growth.setdefault((topic, queue), asyncio.Event()).wait()

    def find_topic(self, name: str) -> TopicInfo | None:
        """Return a topic from the local replica of the metadata shard."""
        found = self._topics.get(name)
        if found is None:
            found = lookup.topic(self.metadata.view, name)
            if found is not None:
                if len(self._topics) >= TOPICS_CACHED_MAX:
                    self._topics.clear()
                self._topics[name] = found
        return found

    def topic(self, name: str) -> TopicInfo:
        """Return a topic; raises Refused UNKNOWN_TOPIC."""
        found = self.find_topic(name)
        if found is None:
            raise Refused(Error.UNKNOWN_TOPIC, name)
        return found

    def may_be_behind(self, name: str) -> bool:
        """Return whether a topic is unknown here but may exist, because this node does not lead the metadata shard."""
        return not self.metadata.is_leader and self.find_topic(name) is None

    async def wait_for_topic(self, name: str) -> None:
        """Wait up to `TOPIC_WAIT_S` for a topic that may just have been created."""
        deadline = asyncio.get_running_loop().time() + TOPIC_WAIT_S
        while self.may_be_behind(name):
            changed = self._metadata_changed
            left = deadline - asyncio.get_running_loop().time()
            if left <= 0:
                return
            try:
                async with asyncio.timeout(left):
                    await changed.wait()
            except TimeoutError:
                return

    def shard_of_queue(self, topic: TopicInfo, queue: int) -> Shard:
        """Return the shard that owns a queue; raises Refused UNKNOWN_QUEUE."""
        if queue >= len(topic.queue_shards):
            raise Refused(Error.UNKNOWN_QUEUE, f"{topic.name} has {len(topic.queue_shards)} queues")
        return self.host.shards[topic.queue_shards[queue]]
