"""The nodes of a Raft scenario, the messages in flight and the clock. Nothing happens without a command."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from tallymq.raftlog.membership import ChangeRejection, node_of
from tallymq.raftlog.raft.consensus import ConsensusSettings, ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.messages import Message
from tallymq.raftlog.snapshot.codec import decode_snapshot, encode_snapshot
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.transport.codec import decode_addressed, encode_message
from tests.scenarios.raft_node import SHARD, Node, Violation
from tests.scenarios.raft_printer import NodeState, entry_text, kinds, message_text

PASSES_MAX = 200


class Flying:
    """A message in flight, encoded as on the wire."""

    def __init__(self, source: str, target: str, message: Message | Envelope) -> None:
        self.source = source
        self.target = target
        self.message = message
        self.text = f"{source}>{target} {message_text(message)}"

    @property
    def link(self) -> tuple[str, str]:
        """The sending and the receiving node."""
        return node_of(self.source), node_of(self.target)

    def give(self, node: Node) -> None:
        """Decode the message and pass it to a node."""
        if isinstance(self.message, Envelope):
            node.snapshots.received(self.source, decode_snapshot(b"".join(encode_snapshot(self.message))))
        else:
            frame = b"".join(encode_message(SHARD, self.message, self.source, self.target))
            _, message, source, target = decode_addressed(frame)
            node.consensus.received(source, message, target)


class World:
    """The whole scenario. `lines` collects the output."""

    def __init__(self, founding: Sequence[str], late: Sequence[str], settings: ConsensusSettings) -> None:
        self.founding = list(founding)
        self.settings = settings
        self.now_ms = 10_000
        self.lines: list[str] = []
        self.flight: list[Flying] = []
        self.cut: set[tuple[str, str]] = set()
        self.closed: set[tuple[str, str]] = set()
        self.ever_applied: dict[int, tuple[int, bytes]] = {}
        self.acknowledged: dict[int, str] = {}
        self.leaders: dict[int, str] = {}
        self._told: list[str] = []
        self.nodes: dict[str, Node] = {}
        for number, name in enumerate([*founding, *late]):
            self.nodes[name] = Node(self, name, number)
        for node in self.nodes.values():
            node.start()

    # Events and their output

    @contextmanager
    def event(self, node: Node, head: str, *, always: bool = True) -> Iterator[None]:
        """Run one event on one node, and print it together with the state changes that it causes."""
        before, self._told = node.picture(), []
        yield
        node.look()
        self._check_leader(node)
        self._tell(head, before, node.picture(), always=always)

    def _tell(self, head: str, before: NodeState, after: NodeState, *, always: bool) -> None:
        new = after.since(before)
        told = [*([new] if new else []), *self._told]
        self._told = []
        if told or always:
            self.lines += [head, *(f"  {line}" for line in told)]

    def note(self, line: str) -> None:
        """Add a line to the output of the current event."""
        self._told.append(line)

    def note_role(self, node: Node, leads: bool) -> None:
        """Print that a node became ready to serve, or stopped being ready."""
        self.note("is ready to serve" if leads else "serves no longer")
        if leads:
            for index, name in self.acknowledged.items():
                if index > node.replica.applied_index:
                    raise Violation(f"{node.name} is ready to serve without {name} at {index}")

    def note_outcome(self, what: str, outcome: ProposalOutcome) -> None:
        """Print a caller's outcome."""
        if outcome.kind is ProposalKind.APPLIED:
            self.acknowledged[outcome.index] = what
        reason = f": {outcome.result.value}" if isinstance(outcome.result, ChangeRejection) else ""
        at = f" at {outcome.index}" if outcome.index else ""
        self.note(f"{what}: {outcome.kind.value}{at}{reason}")

    def note_applied(self, node: Node, index: int, term: int, payload: bytes) -> None:
        """Check that an entry may be applied, and print it."""
        first = self.ever_applied.setdefault(index, (term, payload))
        if first != (term, payload):
            raise Violation(f"{node.name} applies another entry at {index} than a node before it")
        holders = {one.name for one in self.nodes.values() if one.has_durably(index, term)}
        known = [noted.configuration for noted in node.consensus._raft.history._entries]
        counted = [{place.node for place in configuration.voters} for configuration in known]
        if node.name not in holders or not any(2 * len(voters & holders) > len(voters) for voters in counted):
            raise Violation(f"{node.name} applies {index}@{term}, which only {sorted(holders)} would have after a cut")
        text = entry_text(index, term, payload)
        if self._told and self._told[-1].startswith("applies "):
            self._told[-1] += f", {text}"
        else:
            self.note(f"applies {text}")

    def _check_leader(self, node: Node) -> None:
        if node.consensus.is_leader and self.leaders.setdefault(node.consensus.term, node.name) != node.name:
            raise Violation(f"{node.name} and {self.leaders[node.consensus.term]} lead term {node.consensus.term}")

    # Messages

    def send(self, source: str, target: str, message: Message | Envelope) -> None:
        """Put a message in flight."""
        flying = Flying(source, target, message)
        lost = flying.link in self.cut or flying.link in self.closed
        self.note(f"to {target}: {message_text(message)}{' (lost)' if lost else ''}")
        if not lost:
            self.flight.append(flying)

    def found(self, wanted: Sequence[str], limits: dict[str, str]) -> list[Flying]:
        """Return the messages in flight that these words select: a>b, >b, a>, a-b, or a kind of message."""
        links = [word for word in wanted if ">" in word or word[1:2] == "-"]
        names = [word for word in wanted if word not in links]
        found = [
            flying
            for flying in self.flight
            if (not links or any(on_link(word, flying.link) for word in links))
            and (not names or set(names) & set(kinds(flying.message)))
        ]
        if "first" in limits:
            return found[: int(limits["first"])]
        return found[-int(limits["last"]) :] if "last" in limits else found

    def deliver(self, found: Sequence[Flying]) -> None:
        """Deliver these messages in this order."""
        self.flight = [flying for flying in self.flight if flying not in found]
        for flying in found:
            source, target = flying.link
            node = self.nodes[target]
            if not node.alive or (source, target) in self.cut:
                self.lines.append(f"{flying.text} (lost)")
                continue
            with self.event(node, flying.text):
                flying.give(node)

    def settle(self, names: Sequence[str]) -> None:
        """Deliver and sync among these nodes until nothing is left to do."""
        for _ in range(PASSES_MAX):
            found = [flying for flying in self.flight if set(flying.link) <= set(names)]
            self.deliver(found)
            synced = [self.sync(self.nodes[name]) for name in names if self.nodes[name].alive]
            if not found and not any(synced):
                return
        raise Violation("the nodes never come to rest")

    # Disks

    def write(self, node: Node) -> None:
        """Start writing the open group commit, without syncing it."""
        assert node.written is None, f"the disk of {node.name} is busy"
        with self.event(node, f"{node.name} writes"):
            if not node.write():
                self.note("nothing")

    def sync(self, node: Node) -> bool:
        """Sync what is being written, or else what was appended. Return False if there is nothing."""
        if node.written is None and not node.write():
            return False
        with self.event(node, f"{node.name} syncs"):
            node.sync()
        return True

    # Time

    def wait(self, duration_ms: int, names: Sequence[str], after: Callable[[], None] = lambda: None) -> None:
        """Advance the clock, and tick only the named nodes."""
        began, end = self.now_ms, self.now_ms + duration_ms
        while True:
            alive = [self.nodes[name] for name in names if self.nodes[name].alive]
            due = max(self.now_ms, min((node.due_ms() for node in alive), default=end + 1))
            if due > end:
                break
            self.now_ms = due
            for node in alive:
                if node.due_ms() <= due:
                    with self.event(node, f"{node.name} at +{due - began}ms", always=False):
                        node.tick()
            after()
        self.now_ms = end

    def campaign(self, node: Node) -> None:
        """Expire a node's election timer now."""
        with self.event(node, f"{node.name} hears no leader"):
            node.consensus._raft.election_deadline_ms = self.now_ms
            node.tick()

    # Links

    def link_events(self, pair: str, *, up: bool) -> None:
        """Tell both ends that a link went up or down. Messages in flight on it are lost."""
        ends = set(pair.split("-"))
        links = {(one, other) for one in ends for other in ends - {one}}
        self.closed = self.closed - links if up else self.closed | links
        self.flight = [flying for flying in self.flight if set(flying.link) != ends]
        for name in sorted(ends):
            node, peer = self.nodes[name], next(iter(ends - {name}))
            if node.alive:
                with self.event(node, f"{name} {'reaches' if up else 'loses'} {peer}"):
                    (node.consensus.connected if up else node.consensus.disconnected)(peer)
                    if up:
                        node.snapshots.connected(peer)


def on_link(word: str, link: tuple[str, str]) -> bool:
    """Return whether a>b, a>, >b or a-b selects a link."""
    if "-" in word:
        return set(word.split("-")) == set(link)
    source, _, target = word.partition(">")
    return source in ("", link[0]) and target in ("", link[1])
