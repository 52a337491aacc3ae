"""What every node of a cluster said about itself at one time."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from tallymq.exceptions import refusal_error
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.refusals import Error


@dataclass
class Answer:
    """What one node said of itself, or why it said nothing (`silent`).

    `clock_ahead_ms` is how far its clock is ahead of this machine's, give or take `clock_error_ms`. `forwards`
    says that `address` can forward to other nodes, and `forwarded_because` why this node was asked that way.
    """

    node: str
    address: str
    silent: str = ""
    cluster: str = ""
    report: admin.NodeReport = field(default_factory=admin.NodeReport)
    nodes: Sequence[admin.NodeStatus] = ()
    shards: Sequence[admin.ShardReport] = ()
    clock_ahead_ms: float = 0
    clock_error_ms: float = 0
    forwards: bool = False
    forwarded_because: str = ""
    failure: Exception | None = None

    def shard(self, number: int) -> admin.ShardReport | None:
        """Return the node's replica of a shard."""
        return self._by_number.get(number)

    @cached_property
    def _by_number(self) -> dict[int, admin.ShardReport]:
        """Indexed, because there may be 4,096 shards and each is looked up many times."""
        return {each.status.shard: each for each in self.shards}


@dataclass
class Survey:
    """All nodes of a cluster by name, including those that did not answer.

    `foreign` has the addresses that belong to another cluster or to no known node. A silent one that has a `node` is
    the address of a member that answers only at another. `addresses` has each node's client and peer address, as
    reported by the nodes that answered. `removed` has running nodes that are no longer members.
    `departed` has the addresses of former members that were asked and did not answer.
    """

    cluster: str
    answers: list[Answer]
    foreign: list[Answer]
    addresses: dict[str, admin.NodeStatus]
    removed: Sequence[Answer] = ()
    departed: Sequence[str] = ()

    @property
    def responding(self) -> list[Answer]:
        """Those that answered."""
        return [answer for answer in self.answers if not answer.silent]

    @property
    def setups(self) -> dict[str, admin.NodeSetup]:
        """The setups of the nodes that report one, by name."""
        return {answer.node: answer.report.setup for answer in self.responding if answer.report.HasField("setup")}

    @property
    def is_status_only(self) -> bool:
        """Whether a node has shown only its status, for lack of a grant. All that report upgrades have a setup."""
        reports = [answer.report for answer in self.responding]
        return any(each.HasField("upgrade") and not each.HasField("setup") for each in reports)

    @property
    def shard_numbers(self) -> list[int]:
        """The shards of which an answering node has a replica."""
        return sorted({each.status.shard for answer in self.responding for each in answer.shards})

    @property
    def shard_count(self) -> int:
        """The number of shards, including those whose replicas are all on silent nodes."""
        return max([len(self.shard_numbers), *(answer.report.shards for answer in self.responding)])

    @property
    def shards_led(self) -> int:
        """How many of them are led by a node that answers."""
        return sum(self.leader(number) is not None for number in self.shard_numbers)

    @property
    def knows_lags(self) -> bool:
        """Whether a group that the leader of shard 0 does not report has no lag."""
        leader = self.leader(0)
        return leader is not None and not leader[0].report.group_lags_unknown and self.shards_led == self.shard_count

    @property
    def replicas_per_shard(self) -> int:
        """The most voters of a shard other than shard 0, which may have more."""
        voters = [len(each.voters) for answer in self.responding for each in answer.shards if each.status.shard]
        return max(voters, default=len(self.answers))

    @cached_property
    def stalled_ms(self) -> dict[str, dict[int, int]]:
        """For how long replicas have made no progress, by node and shard, as they or their leaders report it."""
        found: dict[str, dict[int, int]] = {}
        for answer in self.responding:
            for each in answer.report.stalled_replicas:
                shards = found.setdefault(each.node, {})
                shards[each.shard] = max(each.duration_ms, shards.get(each.shard, 0))
        return found

    def node(self, name: str) -> Answer:
        """Return the node of this name. Raises UnknownNode."""
        for answer in self.answers:
            if answer.node == name:
                return answer
        raise refusal_error(Error.UNKNOWN_NODE, f"The cluster has no node {name!r}.")

    def is_drained(self, node: str) -> bool:
        """Return whether an operator keeps leadership off a node."""
        return node in self.addresses and self.addresses[node].drained

    def replicas(self, number: int) -> list[tuple[Answer, admin.ShardReport]]:
        """Return each answering node that has a replica of a shard, with the replica."""
        found = [(answer, answer.shard(number)) for answer in self.responding]
        return [(answer, replica) for answer, replica in found if replica is not None]

    def leader(self, number: int) -> tuple[Answer, admin.ShardReport] | None:
        """Return the node that claims to lead a shard; of several, the one with the latest term."""
        leading = [(answer, replica) for answer, replica in self.replicas(number) if replica.leads]
        return max(leading, key=lambda pair: pair[1].status.term, default=None)

    def foremost(self, number: int) -> tuple[Answer, admin.ShardReport]:
        """Return the leader of one of `shard_numbers`, or else its most advanced replica."""
        return self.leader(number) or max(
            self.replicas(number), key=lambda pair: (pair[1].status.term, pair[1].status.majority_index)
        )


def shards_text(numbers: Sequence[int]) -> str:
    """Return "shard 1" or "shards 1, 2"."""
    noun = "shard" if len(numbers) == 1 else "shards"
    return f"{noun} {', '.join(map(str, numbers))}"
