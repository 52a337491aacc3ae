"""Changes the members of a simulated Raft group, and brings back those that lost their state."""

from tallymq.raftlog.membership import AddLearner, Change, ChangeRejection, Promote
from tallymq.raftlog.raft.consensus import ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.messages import AppendReply, Message, VoteReply
from tests.raftlog.raft.world import SHARD, Node, World


def settle(world: World, rounds: int = 4, without: str = "") -> None:
    for _ in range(rounds):
        world.deliver(lambda s, t, m: not {*s[:1], *t[:1]} & set(without))
        for node in world.nodes.values():
            if node.alive:
                node.sync()


def beat(world: World, node: Node, times: int = 3, without: str = "") -> None:
    for _ in range(times):
        world.now += world.settings.heartbeat_ms
        node.consensus.tick()
        settle(world, 2, without)


def change(world: World, node: Node, wanted: Change) -> list[ProposalOutcome]:
    outcomes: list[ProposalOutcome] = []
    node.consensus.propose_configuration(wanted, outcomes.append)
    return outcomes


def refusal(world: World, node: Node, wanted: Change) -> ChangeRejection:
    before = node.consensus.last_index
    (outcome,) = change(world, node, wanted)
    assert (outcome.kind, node.consensus.last_index) == (ProposalKind.REFUSED, before)
    assert isinstance(outcome.result, ChangeRejection)
    return outcome.result


def with_learner(names: str = "abc") -> tuple[World, Node, Node, str]:
    world = World(names, manual=True)
    leader = world.elect("a")
    node = world.add_node("d")
    outcomes = change(world, leader, AddLearner("d", "host", 7071))
    settle(world)
    beat(world, leader)
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]
    return world, leader, node, f"d+{outcomes[0].index}"


def redone(*, is_entry_there: bool) -> tuple[World, Node, Node, str, str]:
    """Let a add d by an entry that is then truncated. The next leader is about to add d at a lower index."""
    world = World("abc", manual=True)
    former = world.elect("a")
    node, leader = world.add_node("d"), world.nodes["b"]
    for number in range(5):
        world.propose(former, b"nobody else hears %d" % number)
    former.sync()
    change(world, former, AddLearner("d", "host", 7071))
    withdrawn = former.consensus.configuration.member_on("d")
    world.in_flight = [sent for sent in world.in_flight if sent[1] == withdrawn]
    if is_entry_there:
        for _ in range(6):
            world.deliver(lambda s, t, m: {s[:1], t[:1]} == {"a", "d"})
            former.sync()
            node.sync()
            world.now += world.settings.heartbeat_ms
            former.consensus.tick()
        assert node.consensus.configuration.member_on("d") == withdrawn
    else:
        world.now += world.settings.heartbeat_ms
        former.consensus.tick()
        world.deliver(lambda s, t, m: t[:1] == "d")
        node.sync()
        assert node.consensus.configuration.member_on("d") == ""
    assert node.consensus.member == withdrawn
    former.alive = False
    world.in_flight.clear()
    world.now += world.settings.election_ms_max + 1
    leader.consensus.tick()
    settle(world, 8, without="a")
    assert leader.consensus.is_ready
    return world, leader, node, withdrawn, f"d+{leader.consensus.last_index + 1}"


def counted_again() -> tuple[World, Node, Node, str, str]:
    """Like `redone`, but d now votes under the lower ID, and the former leader is back and out of date."""
    world, leader, node, withdrawn, again = redone(is_entry_there=False)
    change(world, leader, AddLearner("d", "host", 7071))
    settle(world, without="a")
    beat(world, leader, without="a")
    change(world, leader, Promote(again))
    settle(world, without="a")
    beat(world, leader, without="a")
    assert again in node.consensus.configuration.voter_names
    assert node.consensus.member == again
    world.nodes["a"].alive = True
    assert world.nodes["a"].consensus.is_leader
    assert world.nodes["a"].consensus.configuration.member_on("d") == withdrawn
    return world, leader, node, withdrawn, again


def lose(node: Node, storage_id: int, applied: int | None = None) -> None:
    """Stop the node. Its next start finds its log damaged after the applied index."""
    node.crash()
    if applied is not None:
        del node.state[applied:]
    node.world.forgotten[node.name].append(list(node.log.durable(SHARD).entries))
    node.log.lose(SHARD, len(node.state), storage_id)
    node.start()


def started(names: str = "abc", entries: int = 5) -> tuple[World, Node]:
    world = World(names, manual=True)
    leader = world.elect("a")
    for number in range(entries):
        world.propose(leader, b"entry %d" % number)
        settle(world)
    beat(world, leader)
    return world, leader


def promises(world: World, name: str) -> list[Message]:
    """Return the messages that others could rely on: votes, and acknowledgements of synced entries."""
    return [
        message
        for source, _, message in world.sent
        if source == name
        and (
            (isinstance(message, VoteReply) and message.granted) or (isinstance(message, AppendReply) and message.term)
        )
    ]


def regained(world: World, leader: Node, node: Node, rounds: int = 14) -> None:
    """Run until the node is a voter again."""
    for _ in range(rounds):
        beat(world, leader)
        world.now += world.settings.election_ms_min
        node.consensus.tick()
        settle(world)
    assert node.consensus.member in leader.consensus.configuration.voter_names
    assert node.consensus.health == "ok"
    assert node.state == leader.state
