"""The commands of Raft scenario files, one per line. `raft/README.md` explains them."""

from collections.abc import Callable
from functools import partial

from tallymq.raftlog.membership import AddLearner, Change, Demote, Promote, Remove
from tallymq.raftlog.raft.consensus import ConsensusSettings, Space
from tests.scenarios.raft_world import World

HEARTBEAT_MS, ELECTION_MS = 100, (400, 800)


class Words:
    """The arguments of one line: positional ones in order, and named ones."""

    def __init__(self, line: str) -> None:
        self.verb, *rest = line.split()
        self.alone = [word for word in rest if "=" not in word]
        self.named = dict(word.split("=", 1) for word in rest if "=" in word)


def begin(words: Words) -> World:
    """Create the nodes: `nodes a b c lead=a late=d,e window=300 message=100 commit_update=10`."""
    settings = ConsensusSettings(
        heartbeat_ms=HEARTBEAT_MS,
        commit_update_ms=int(words.named.get("commit_update", 0)),
        commit_update_late_ms=int(words.named.get("commit_update_late", words.named.get("commit_update", 0))),
        election_ms_min=ELECTION_MS[0],
        election_ms_max=ELECTION_MS[1],
        append_bytes_max=int(words.named.get("message", 1 << 20)),
        in_flight_bytes_max=int(words.named.get("window", 8 << 20)),
    )
    world = World(words.alone, [name for name in words.named.get("late", "").split(",") if name], settings)
    if "lead" in words.named:
        world.campaign(world.nodes[words.named["lead"]])
        world.settle(list(world.nodes))
        world.lines.clear()
        show(world, Words("show " + " ".join(words.alone)))
    return world


def _names(world: World, words: Words) -> list[str]:
    return words.alone or list(world.nodes)


def _milliseconds(text: str) -> int:
    return int(text.removesuffix("ms"))


def _elect(world: World, words: Words) -> None:
    """Elect the first node with the votes of the others. Only election messages are delivered."""
    name, voters = words.alone[0], words.alone[1:]
    told = len(world.lines)
    node, pairs = world.nodes[name], [f"{name}-{voter}" for voter in voters]
    about = ["pre-vote", "vote", "vote-reply"]
    # Try again if the first attempt revealed a later term.
    for _ in range(2):
        if not node.consensus.is_leader:
            world.campaign(node)
        found, synced = world.found([*pairs, *about], {}), [True]
        while (found or any(synced)) and not node.consensus.is_leader:
            world.deliver(found)
            synced = [not node.consensus.is_leader and world.sync(world.nodes[one]) for one in words.alone]
            found = world.found([*pairs, *about], {})
    assert node.consensus.is_leader, f"{name} does not become the leader"
    gone = world.found([f"{name}>", f">{name}", *about], {})
    world.flight = [flying for flying in world.flight if flying not in gone]
    del world.lines[told:]
    show(world, Words(f"show {name}"))


def _wait(world: World, words: Words) -> None:
    world.wait(_milliseconds(words.alone[0]), words.alone[1:] or list(world.nodes))


def _run(world: World, words: Words) -> None:
    names = words.alone[1:] or list(world.nodes)
    world.settle(names)
    world.wait(_milliseconds(words.alone[0]), names, partial(world.settle, names))


def _flying(world: World, words: Words) -> list:
    found = world.found(words.alone, words.named)
    assert found, f"no such message is in flight: {words.verb} {words.alone}"
    return found


def _deliver(world: World, words: Words) -> None:
    world.deliver(_flying(world, words))


def _drop(world: World, words: Words) -> None:
    gone = _flying(world, words)
    world.flight = [flying for flying in world.flight if flying not in gone]
    world.lines += [f"{flying.text} (lost)" for flying in gone]


def _duplicate(world: World, words: Words) -> None:
    for flying in _flying(world, words):
        copy = type(flying)(flying.source, flying.target, flying.message)
        world.flight.append(copy)
        world.lines.append(f"{flying.text} (twice)")


def _end(world: World, words: Words, *, with_power: bool) -> None:
    for name in words.alone:
        world.nodes[name].end(with_power=with_power)
        world.lines.append(f"{name} is gone")


def _start(world: World, words: Words) -> None:
    for name in words.alone:
        node = world.nodes[name]
        assert not node.alive
        node.start()
        world.lines.append(f"{name}: {node.picture().all()}")


def _wipe(world: World, words: Words) -> None:
    for name in words.alone:
        assert not world.nodes[name].alive
        world.nodes[name].wipe()
        world.lines.append(f"{name} has an empty disk")


def _decay(world: World, words: Words) -> None:
    name, index = words.alone
    assert not world.nodes[name].alive
    world.nodes[name].decay(int(index))
    world.lines.append(f"{name}: a bit of entry {index} is flipped")


def _sync(world: World, words: Words) -> None:
    for name in words.alone:
        assert world.sync(world.nodes[name]), f"{name} has nothing to sync"


def _propose(world: World, words: Words) -> None:
    node = world.nodes[words.alone[0]]
    for word in words.alone[1:]:
        name, _, times = word.partition("*")
        with world.event(node, f"{node.name} is asked for {word}"):
            node.propose(name * int(times or 1), may_wait=words.named.get("followers") == "wait")


def _change(world: World, words: Words, make: Callable[[str], Change]) -> None:
    node, target = world.nodes[words.alone[0]], words.alone[1]
    with world.event(node, f"{node.name} is asked to {words.verb} {target}"):
        label = f"{words.verb} {target}"
        node.consensus.propose_configuration(make(target), partial(world.note_outcome, label))


def _transfer(world: World, words: Words) -> None:
    node, target = world.nodes[words.alone[0]], words.alone[1]
    with world.event(node, f"{node.name} is asked to transfer leadership to {target}"):
        node.consensus.transfer(target, node.asked(f"transfer to {target}"))


def _read(world: World, words: Words) -> None:
    node, name = world.nodes[words.alone[0]], words.alone[1]
    with world.event(node, f"{node.name} is asked to read {name}"):
        node.consensus.read_index(lambda kind: world.note(f"read {name}: {kind.value}"))


def _compact(world: World, words: Words) -> None:
    node = world.nodes[words.alone[0]]
    with world.event(node, f"{node.name} compacts its log"):
        node.compact(int(words.alone[1]))


def _flush(world: World, words: Words) -> None:
    for name in words.alone:
        world.nodes[name].request()
        world.lines.append(f"{name} has flushed what it applied, up to {world.nodes[name].consensus.applied_index}")


def _space(world: World, words: Words) -> None:
    name, space = words.alone
    world.nodes[name].consensus.set_space(Space(space))
    world.lines.append(f"{name} has {space} disk space")


def _contend(world: World, words: Words) -> None:
    for name in words.alone:
        world.nodes[name].consensus.set_cpu_contended(is_contended=True)
        world.lines.append(f"{name} is CPU-contended")


def _damage(world: World, words: Words) -> None:
    name, *indexes = words.alone
    for index in indexes:
        world.nodes[name].damage(int(index))
        world.lines.append(f"entry {index} is damaged on {name}")


def _links(world: World, words: Words, *, up: bool) -> None:
    for pair in words.alone:
        world.link_events(pair, up=up)


def _cut(world: World, words: Words) -> None:
    for word in words.alone:
        source, target = word.replace("-", ">").split(">")
        world.cut |= {(source, target)} | ({(target, source)} if "-" in word else set())


def _heal(world: World, words: Words) -> None:
    world.cut.clear()


def show(world: World, words: Words) -> None:
    """Print the current state without changing it."""
    what, names = words.alone[0], words.alone[1:]
    if what == "flight":
        world.lines += [flying.text for flying in world.flight] or ["nothing is in flight"]
    elif what in ("log", "progress"):
        for name in names:
            node = world.nodes[name]
            found = node.entries() if what == "log" else node.progress()
            world.lines.append(f"{name}: {', '.join(found) or 'empty'}" if what == "log" else f"{name} knows")
            world.lines += [] if what == "log" else [f"  {line}" for line in found]
    else:
        for name in words.alone:
            node = world.nodes[name]
            world.lines.append(f"{name}: {node.picture().all() if node.alive else 'down'}")


VERBS: dict[str, Callable[[World, Words], None]] = {
    "campaign": lambda world, words: [world.campaign(world.nodes[name]) for name in words.alone] and None,
    "elect": _elect,
    "wait": _wait,
    "run": _run,
    "propose": _propose,
    "deliver": _deliver,
    "drop": _drop,
    "duplicate": _duplicate,
    "settle": lambda world, words: world.settle(_names(world, words)),
    "write": lambda world, words: [world.write(world.nodes[name]) for name in words.alone] and None,
    "sync": _sync,
    "crash": partial(_end, with_power=True),
    "kill": partial(_end, with_power=False),
    "start": _start,
    "wipe": _wipe,
    "decay": _decay,
    "cut": _cut,
    "heal": _heal,
    "disconnect": partial(_links, up=False),
    "connect": partial(_links, up=True),
    "add": partial(_change, make=lambda node: AddLearner(node, node, 1)),
    "promote": partial(_change, make=Promote),
    "demote": partial(_change, make=Demote),
    "remove": partial(_change, make=Remove),
    "transfer": _transfer,
    "read": _read,
    "flush": _flush,
    "compact": _compact,
    "space": _space,
    "contend": _contend,
    "damage": _damage,
    "show": show,
}
"""What each command does."""


def act(world: World, line: str) -> None:
    """Run one line. The prefix `quietly` suppresses its output."""
    told = len(world.lines)
    words = Words(line.removeprefix("quietly "))
    VERBS[words.verb](world, words)
    if line.startswith("quietly "):
        del world.lines[told:]
