"""What the service knows of where things are: shards of this node, their leaders, the other nodes, the topics."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar, TypeVarTuple
from weakref import WeakValueDictionary

from tallymq.raftlog import errors as raftlog_errors
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.proposal_future import outcome_of
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.errors import Refused, from_exception, from_outcome
from tallymq.service.core.host import Host, Shard
from tallymq.service.core.leaderless import Leaderless
from tallymq.service.core.survey import ask_each
from tallymq.service.core.time_slices import SharedTurns, answer_of
from tallymq.txn.model import outcomes
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Command, rules_version
from tallymq.txn.model.outcomes import Result
from tallymq.txn.queries import cross_shard, lookup

Given = TypeVarTuple("Given")
Answer = TypeVar("Answer")

TOPIC_WAIT_S = 1.0
"""How long a follower of the metadata shard waits for a topic it has not heard of: it may just have been made."""
TOPICS_CACHED_MAX = 10_000


class OtherNodes(Protocol):
    """What `service.elsewhere.Elsewhere` offers."""

    async def ask(
        self, question: Callable[..., Answer | Awaitable[Answer]], shard: Shard, arguments: tuple[object, ...]
    ) -> Answer:
        """Return what the leader of a shard answers; raises Refused."""


@dataclass(frozen=True)
class NodeAddress:
    """A node of the cluster and where it is reached, host:port; `peer_address` is "" where it has no port for peers.

    `zone` is what the settings of a founder say; of every other node the registry alone has it.
    """

    node: str
    client_address: str
    peer_address: str
    zone: str = ""


class Cluster:
    """Shards, nodes and topics as this node knows them."""

    def __init__(
        self,
        *,
        node: str,
        name: str,
        host: Host,
        nodes: Sequence[NodeAddress],
        now_ms: Callable[[], int],
        copies: int = VOTERS_MAX,
    ) -> None:
        """`copies`: how many nodes have a copy of each shard but the metadata shard."""
        self.node = node
        self.name = name
        self.host = host
        self.copies = copies
        self.elsewhere: OtherNodes | None = None
        self.leaderless = Leaderless(host)
        self.looks = SharedTurns()
        self.nodes: tuple[NodeAddress, ...] = ()
        self.now_ms = now_ms
        self._client_addresses: dict[str, str] = {}
        self.set_nodes(nodes)
        self._topics: dict[str, TopicInfo] = {}
        self._metadata_changed = asyncio.Event()
        # Each goes with the last who waits for it: its queue may never grow again.
        self._growth = WeakValueDictionary[tuple[str, int], asyncio.Event]()
        self._told_rules: dict[str, int] = {}
        self._is_forgetting = False

    @property
    def shards(self) -> Mapping[int, Shard]:
        """All shards of this node."""
        return self.host.shards

    @property
    def metadata(self) -> Shard:
        """The shard that keeps topics and groups."""
        return self.host.shards[METADATA_SHARD]

    def set_nodes(self, nodes: Sequence[NodeAddress]) -> None:
        """Take note of which nodes there are by now, and where they are reached."""
        self.nodes = tuple(nodes)
        self._client_addresses = {address.node: address.client_address for address in nodes}

    @property
    def is_everywhere(self) -> bool:
        """Whether all nodes are to have copies of all shards.

        Then each node shows what its own copies have, also while they are filled or hear no leader, and asks no other
        one: it may be old, but it is there when no other node is.
        """
        return self.copies == VOTERS_MAX

    def holds(self, shard: Shard) -> bool:
        """Return whether a copy of a shard is here and kept up to date; else its view, members and health say nothing.

        Where shards are everywhere, a node that waits for its copies counts as if it had them.
        """
        return self.is_everywhere or self.host.membership(shard.number) != "none"

    def held(self) -> list[Shard]:
        """Return the shards that have a copy here."""
        return [shard for shard in self.host.shards.values() if self.holds(shard)]

    async def query(
        self, question: Callable[[Shard, *Given], Answer | Awaitable[Answer]], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Ask the copy of a shard that is here, if it can say, else its leader's; raises Refused NOT_LEADER then.

        `question` is one of `service.copies.QUESTIONS`, or of its neighbour's, with its arguments in order.
        """
        if self.can_say(shard):
            return await answer_of(question(shard, *arguments))
        return await self.ask_leader(question, shard, *arguments)

    async def ask_leader(
        self, question: Callable[[Shard, *Given], Answer | Awaitable[Answer]], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Ask the copy of another node that leads a shard; raises Refused, NOT_LEADER where there is none to ask."""
        assert self.elsewhere is not None, "whoever makes a cluster sets it"
        return await self.elsewhere.ask(question, shard, arguments)

    async def query_in_turn(
        self, question: Callable[[Shard, *Given], Answer], shard: Shard, *arguments: *Given
    ) -> Answer:
        """Do as `query` does, for what takes milliseconds: of copies here few are looked at in a turn of the loop."""
        if self.can_say(shard):
            await self.looks.pause()
        return await self.query(question, shard, *arguments)

    async def query_each(
        self,
        question: Callable[[Shard, *Given], Answer | Awaitable[Answer]],
        shards: Sequence[Shard],
        *arguments: *Given,
    ) -> tuple[dict[int, Answer], dict[int, Refused]]:
        """Ask several shards at once; return the answers, and the refusals of those that cannot be asked, by number."""
        here = {shard.number: await answer_of(question(shard, *arguments)) for shard in shards if self.can_say(shard)}
        others = [shard for shard in shards if shard.number not in here]
        answers, refused = await ask_each(lambda shard: self.query(question, shard, *arguments), others)
        return {**here, **answers}, refused

    def can_say(self, shard: Shard) -> bool:
        """Return whether to go by the copy here: not while it is filled or hears no leader, unless `is_everywhere`."""
        return self.is_everywhere or (self.holds(shard) and (shard.is_leader or shard.is_following))

    def bearing(self) -> list[Shard]:
        """Return the shards that bear messages.

        Where shards live on some of the nodes the metadata shard does not: a message costs most there, on all.
        """
        return [
            shard
            for shard in self.host.shards.values()
            if shard.number != METADATA_SHARD or self.is_everywhere or len(self.host.shards) == 1
        ]

    def short_of_room(self) -> set[str]:
        """Return the nodes on whose disks new copies wait; the metadata shard's leader hears of all."""
        found = {copy.member for copy in self.metadata.peer_copies() if copy.lacks_space or copy.refuses_copies}
        is_short = self.host.refusal is not None or self.host.refuses_copies
        return found | {self.node} if is_short else found

    def led(self) -> list[Shard]:
        """Return the shards that this node leads."""
        return [shard for shard in self.host.shards.values() if shard.is_leader]

    def members_know(self, shard: Shard, version: int) -> bool:
        """Return whether every member of a shard knows these rules: as is kept there, or as all have told this node."""
        return cross_shard.rules_known(shard.view) >= version or not self.ignorant(shard, version)

    def require_known(self, shard: Shard, command: Command) -> None:
        """Raise Refused UPGRADE_UNFINISHED unless every member of a shard knows the rules that a command is of."""
        version = rules_version([command])
        if not self.members_know(shard, version):
            raise Refused("UPGRADE_UNFINISHED", ", ".join(sorted(self.ignorant(shard, version))))

    def ignorant(self, shard: Shard, version: int) -> set[str]:
        """Return the members of a shard that have not told, since this node began, that they know these rules.

        A connected one counts by what it tells now: it may run another version than before. One that is away counts by
        what it told last, as a node that is down must not keep the others from transactions: its own store holds it to
        no earlier version than that, until it is no member any more.
        """
        members = {*shard.voters, *shard.learners} - {self.node}
        connected = self.host.connected_peers()
        for each in members:
            told = self.host.rules_version_of(each)
            if told or each in connected:
                self._told_rules[each] = told
        return {each for each in members if self._told_rules.get(each, 0) < version}

    def membership_changed(self) -> None:
        """Forget what was told by who is a member of no shard here: it may come back empty, and of another version."""
        if not self._is_forgetting:
            # With a node that comes or goes hundreds of shards change in one turn of the loop.
            self._is_forgetting = True
            asyncio.get_running_loop().call_soon(self._forget_strangers)

    def _forget_strangers(self) -> None:
        self._is_forgetting = False
        members = {each for shard in self.held() for each in (*shard.voters, *shard.learners)}
        self._told_rules = {each: told for each, told in self._told_rules.items() if each in members}

    def shard_of_handle(self, number: int) -> Shard:
        """Return the shard a handle names; raises Refused WRONG_HANDLE if there is none of this number."""
        shard = self.host.shards.get(number)
        if shard is None:
            raise Refused("WRONG_HANDLE", f"there is no shard {number}")
        return shard

    def not_leader(self, shard: Shard) -> Refused:
        """Return the refusal that leads the caller to the leader of `shard`."""
        leader = shard.leader
        detail = f"shard {shard.number}"
        if leader == self.node:
            return Refused("NOT_LEADER", detail)
        return Refused("NOT_LEADER", detail, self._client_addresses.get(leader, ""))

    def client_address(self, node: str) -> str:
        """Return where clients reach `node`, "" if unknown."""
        return self._client_addresses.get(node, "")

    def propose(self, shard: Shard, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        """Propose, or raise Refused for what certainly did not happen. The future may raise errors of raftlog."""
        if not shard.is_leader:
            raise self.not_leader(shard)
        try:
            return shard.propose(command, bodies)
        except raftlog_errors.NotLeader:
            raise self.not_leader(shard) from None
        except raftlog_errors.RaftLogError as error:
            raise from_exception(error) from error

    def refusal_of(self, shard: Shard, error: BaseException) -> Refused:
        """Return what a caller is told when a proposal to `shard` failed with `error`."""
        if isinstance(error, raftlog_errors.NotLeader):
            return self.not_leader(shard)
        return from_exception(error)

    async def ask(self, shard: Shard, command: Command) -> Result:
        """Return what the rules answered to `command`, a refusal among others; raises Refused if it was not applied."""
        future = self.propose(shard, command)
        try:
            return await outcome_of(future)
        except Exception as error:
            raise self.refusal_of(shard, error) from error

    async def require(self, shard: Shard, command: Command) -> Result:
        """Return the result of `command`; raises Refused for refusals of the rules too."""
        result = await self.ask(shard, command)
        if isinstance(result, outcomes.Refusal):
            raise from_outcome(result)
        return result

    async def catch_up(self, shard: Shard) -> None:
        """Return once the view of a shard led here holds all that was answered before; raises Refused NOT_LEADER.

        The leader asks a majority whether it still leads: no entry is stored, and calls of one moment share the asking.
        """
        if not shard.is_leader:
            raise self.not_leader(shard)
        try:
            await shard.read_barrier()
        except raftlog_errors.RaftLogError as error:
            raise self.refusal_of(shard, error) from error

    def metadata_changed(self) -> None:
        """Forget what was remembered of topics; wake who waits for news of them."""
        self._topics.clear()
        self._metadata_changed.set()
        self._metadata_changed = asyncio.Event()

    def queue_grew(self, topic: str, queue: int) -> None:
        """Wake who waits for messages of a queue without being a consumer."""
        grown = self._growth.pop((topic, queue), None)
        if grown is not None:
            grown.set()

    def wait_for_growth(self, topic: str, queue: int) -> Coroutine[Any, Any, object]:
        """Return what ends when a queue has something new since this call, whenever it is first awaited."""
        return self._growth.setdefault((topic, queue), asyncio.Event()).wait()

    def find_topic(self, name: str) -> TopicInfo | None:
        """Return the topic as this node's copy of the metadata shard has it."""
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
            raise Refused("UNKNOWN_TOPIC", name)
        return found

    def may_be_behind(self, name: str) -> bool:
        """Return whether the topic is unknown here, but may exist: this node only follows the metadata shard."""
        return not self.metadata.is_leader and self.find_topic(name) is None

    async def wait_for_topic(self, name: str) -> None:
        """Give a topic that may just have been made a moment to become known here."""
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
            raise Refused("UNKNOWN_QUEUE", f"{topic.name} has {len(topic.queue_shards)} queues")
        return self.host.shards[topic.queue_shards[queue]]
