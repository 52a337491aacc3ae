"""The adapter to pysyncobj: the only module that imports it or uses its private names.

pysyncobj 0.3.17 is not safe as shipped, so we override its private methods. Only that exact version and source are
accepted, because in any other version an override might silently stop being called.

The adapter subclasses `SyncObj` and patches nothing in pysyncobj's modules:

- `__raftLog` is a data descriptor that substitutes our journal, so `SyncObj` restores term and vote from it.
- `SyncObj` gets no poller to block in and no pipe, thread, file or socket: batching is on (which avoids the pipe),
  `autoTick` is off and the transport sends nothing.
- Every stock method that reads the clock, draws a random number, pickles or writes a file is replaced or disabled. The
  caller supplies time and randomness.
"""

import hashlib
import socket
from collections.abc import Callable, Collection
from functools import lru_cache
from importlib import metadata, util
from operator import attrgetter
from pathlib import Path
from random import Random
from typing import Any

from tallymq.raftlog.errors import EngineRefused
from tallymq.raftlog.membership import node_of
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message

VERSION = "0.3.17"
SOURCE_SHA256 = {
    "__init__.py": "4966a9dd893542b1b0e0fcef3d2ea44f2f40919d66b684992e5511be7503c036",
    "atomic_replace.py": "43a5252a241939b7f457cbbf39480260c91f0d2035a62b170bf1e1d20d0f9c1d",
    "config.py": "fbbc7ff9f18e4d15a7fd563376e42f5bd192956879d4b810b056d5248b955698",
    "dns_resolver.py": "4b88da2b45e20fbb299fb7a21f2595369b6314700b687fb8858891999bce14e0",
    "encryptor.py": "db20725465efdfc6d7a3b5b2112f53bc5426d36c56312ebdf5fbcf05423a7c19",
    "fast_queue.py": "8477fe5fdf36d9766df933310d3d66ee953d1afc195b1e6482b3a1498fc517bd",
    "journal.py": "9cf1eaf6acc704581a4cf7d3de330a404403913107adc91c929778b7e3f35edf",
    "monotonic.py": "d116df70e1f81bcab1fb89191fe2fe18486bc25187401d73fd6101cfe686e0a3",
    "node.py": "e4a3f027cd8291f558334bb9c977e952f6b6989e7e1fa1588d3005ef0b990e2c",
    "pickle.py": "e9327780738065cec5d600484b936c91e7c13875206cb584d5ff7f5d0dc9c474",
    "pipe_notifier.py": "587d964bfa5d62320f3541cbb283ff3e282cb2db95e1b8cfd888dc3d53af82aa",
    "poller.py": "f69ac749fb410670282fd9520c5805ffc684c8a5f762a927127753d9be8551e6",
    "serializer.py": "4d39fde2f15000ad8f507ec229ebd4f6a86371b6f84d4dc1439a9cccd52857ee",
    "syncobj.py": "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4",
    "tcp_connection.py": "7784ed8da031369fe36f805cb186a2e94a3bd6f10fed2dd59c8cc3713fd6331c",
    "tcp_server.py": "bde2f216c1a585029188d0438b44762e2e797dfc53bbce387839daaa46b9a60d",
    "transport.py": "0c9d89f9c4781ec9772df8011d7975a1a4a1a5f541357e12eae85a813e92b50b",
    "utility.py": "1aa0c49d3558c5df6489235b94ae44357b382f9f0792b9d72ae6e5ae0c0039ea",
    "version.py": "0b8426a8b52ecf874193897d26c4214acbd85335145ea9ff17e27a22b1132943",
    "win_inet_pton.py": "75315fdf68bfa4219c2952b21077387be45a02c4f01db45c7355cdc883c8e9cc",
}
"""SHA-256 of each module that `import pysyncobj` runs, with LF line endings. A test checks for omissions."""


def check_engine(version: str, package: Path) -> None:
    """Raise EngineRefused unless pysyncobj has the version and source that the overrides were written for.

    `package` is the directory that pysyncobj is imported from.
    """
    advice = (
        f'install the exact release ("python -m pip install --force-reinstall pysyncobj=={VERSION}"); for any other '
        "release the overrides must be reviewed first, see docs/decisions/pysyncobj.md"
    )
    if version != VERSION:
        raise EngineRefused(f"pysyncobj {version} is installed, TallyMQ runs with {VERSION} only: {advice}")
    changed = [str(package / name) for name, digest in SOURCE_SHA256.items() if _digest(package / name) != digest]
    if changed:
        raise EngineRefused(f"pysyncobj {version} has been changed after its release ({', '.join(changed)}): {advice}")


def _digest(module: Path) -> str:
    """Return the SHA-256 of a module's source with normalized line endings, or "" if the file is missing."""
    try:
        return hashlib.sha256(module.read_bytes().replace(b"\r\n", b"\n")).hexdigest()
    except FileNotFoundError:
        return ""


def _installed_package() -> Path:
    package = util.find_spec("pysyncobj")
    if package is None or package.origin is None:
        raise EngineRefused(f"pysyncobj is not installed: python -m pip install pysyncobj=={VERSION}")
    return Path(package.origin).parent


# Checked before the import, which would run the unverified code.
check_engine(metadata.version("pysyncobj"), _installed_package())
_inet_ntop = socket.inet_ntop

from pysyncobj import SyncObj, SyncObjConf  # noqa: E402
from pysyncobj.node import Node  # noqa: E402
from pysyncobj.transport import Transport  # noqa: E402

# Importing pysyncobj replaces this function, for the whole process, with one that works on Windows only.
socket.inet_ntop = _inet_ntop

_node = lru_cache(1024)(Node)
"""Returns pysyncobj's object for a member ID, cached."""

DISABLED = (
    "_SyncObj__applyLogEntries",
    "_SyncObj__changeCluster",
    "_SyncObj__deleteEntriesTo",
    "_SyncObj__doApplyCommand",
    "_SyncObj__doChangeCluster",
    "_SyncObj__loadDumpFile",
    "_SyncObj__onBecomeLeader",
    "_SyncObj__onReadonlyNodeConnected",
    "_SyncObj__onReadonlyNodeDisconnected",
    "_SyncObj__parseChangeClusterRequest",
    "_SyncObj__sendAppendEntries",
    "_SyncObj__sendNextNodeIdx",
    "_SyncObj__tryLogCompaction",
    "_SyncObj__updateClusterConfiguration",
    "_addNodeToCluster",
    "_applyCommand",
    "_autoTickThread",
    "_checkCommandsToApply",
    "_removeNodeFromCluster",
    "_setCodeVersion",
    "addNodeToCluster",
    "getStatus",
    "removeNodeFromCluster",
    "setCodeVersion",
    "transferLeadership",
)
"""Stock methods that read the clock, draw random numbers, pickle, write files or are faulty. Calling one raises.

`REPLACED` and `ALLOWED` list the other such methods. A test scans the stock source for any that these lists miss.
"""

REPLACED = ("_SyncObj__generateRaftTimeout", "_SyncObj__onMessageReceived", "_onTick")
ALLOWED = ("__init__",)
"""The stock constructor reads the clock for three values. Two of them are used, and both are overwritten afterwards."""


class StockMethodCalled(AssertionError):
    """A stock method with a known fault was called. This is a bug in TallyMQ, caught before it can do harm."""


def _disabled(name: str) -> Callable[..., None]:
    def fail(*_arguments: object, **_options: object) -> None:
        raise StockMethodCalled(f"pysyncobj's {name} is disabled and must not be called")

    return fail


class _NullTransport(Transport):  # type: ignore[misc]
    """Stands in for pysyncobj's sockets. It never sends, because every stock method that sends is disabled."""

    def __init__(self) -> None:
        super().__init__(None, None, None)

    @property
    def ready(self) -> bool:
        """Always true: the real transport drops what it cannot send, so there is nothing to wait for."""
        return True

    def setOnUtilityMessageCallback(self, message: str, callback: object) -> None:  # noqa: N802 - pysyncobj's name
        """Ignore the admin commands that stock pysyncobj accepts from any connection."""


def _alias_of(name: str) -> property:
    """Return a property that redirects one of SyncObj's private attributes to the plain attribute `name`.

    Raft reads the value far more often than SyncObj does, so Raft gets the faster access.
    """
    return property(attrgetter(name), lambda adapter, value: setattr(adapter, name, value))


class _OwnJournal:
    """Data descriptor for `__raftLog`. It returns our journal and discards the one that `SyncObj.__init__` creates."""

    def __get__(self, adapter: SyncObjAdapter, _owner: type[SyncObjAdapter]) -> Journal:
        return adapter.journal

    def __set__(self, adapter: SyncObjAdapter, _value: object) -> None:
        return


class SyncObjAdapter(SyncObj):  # type: ignore[misc]
    """SyncObj with its private state under readable names and its private methods redirected to ours.

    SyncObj still restores and holds role, term, vote, leader, commit index and applied index. It also holds the members
    and their connection state, and reads and truncates the log through the journal.
    """

    _SyncObj__raftLog = _OwnJournal()
    _SyncObj__raftState = _alias_of("role")
    _SyncObj__raftCurrentTerm = _alias_of("term")
    _SyncObj__votedForNodeId = _alias_of("voted_for")
    _SyncObj__raftLeader = _alias_of("_leader_node")
    _SyncObj__raftCommitIndex = _alias_of("commit_index")
    _SyncObj__raftLastApplied = _alias_of("applied_index")
    _SyncObj__raftElectionDeadline = _alias_of("election_deadline_ms")
    _SyncObj__noopIDx = _alias_of("noop_index")
    _SyncObj__otherNodes = _alias_of("_other_nodes")
    _SyncObj__connectedNodes = _alias_of("_connected_nodes")
    _SyncObj__selfNode = _alias_of("_self_node")

    role: int
    term: int
    voted_for: str | None
    commit_index: int
    applied_index: int
    election_deadline_ms: int
    noop_index: int | None
    """On the leader: the index of the empty entry that starts its term."""
    _leader_node: Any
    _other_nodes: Any
    _connected_nodes: Any
    _self_node: Any

    def __init__(
        self, node: str, journal: Journal, now_ms: Callable[[], int], chance: Random, election_ms: tuple[int, int]
    ) -> None:
        self.journal = journal
        self.now_ms = now_ms
        self.chance = chance
        self._election_ms = election_ms
        self.member = node
        """This node's member ID, or "" while it has none."""
        configuration = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            pollerType="select",
            useFork=False,
            journalFile=None,
            fullDumpFile=None,
            dynamicMembershipChange=False,
            commandsQueueSize=0,
        )
        super().__init__(Node(node), [], configuration, nodeClass=Node, transport=_NullTransport())
        # SyncObj set the deadline from the system clock.
        self.restart_election_timer()

    # Called by Raft

    def rename(self, member: str) -> None:
        """Use another member ID from now on."""
        self.member = member
        self._self_node = Node(member)

    def set_peers(self, peers: Collection[str]) -> None:
        """Set the other members."""
        self._other_nodes = {Node(peer) for peer in peers}

    @property
    def leader(self) -> str:
        """The leader's member ID, or "" if unknown."""
        return self._leader_node.id if self._leader_node is not None else ""

    def set_leader(self, peer: str) -> None:
        """Set the leader; "" means none or unknown."""
        self._leader_node = None if not peer else self.selfNode if peer == self.member else _node(peer)

    def set_role(self, role: int) -> None:
        """Set the role."""
        self._SyncObj__setState(role)

    def set_term(self, term: int, voted_for: str | None) -> None:
        """Set term and vote, and write them to the journal."""
        self._SyncObj__setCurrentTerm(term, voted_for)

    def truncate(self, from_index: int) -> None:
        """Delete the entries from `from_index` on."""
        self._SyncObj__deleteEntriesFrom(from_index)

    def is_connected(self, peer: str) -> bool:
        """Return whether the link to the node of `peer` is up."""
        return _node(node_of(peer)) in self._connected_nodes

    def connected_nodes(self) -> list[str]:
        """Return the sorted names of the nodes whose links are up."""
        return sorted(node.id for node in self._connected_nodes)

    def set_connected(self, peer: str) -> None:
        """Record that the link to the node of `peer` is up."""
        self._SyncObj__onNodeConnected(_node(node_of(peer)))

    def set_disconnected(self, peer: str) -> None:
        """Record that the link to the node of `peer` is down."""
        self._SyncObj__onNodeDisconnected(_node(node_of(peer)))

    def restart_election_timer(self) -> None:
        """Start a new randomized election timeout."""
        self.election_deadline_ms = self.now_ms() + self._SyncObj__generateRaftTimeout()

    # Called by SyncObj

    def tick(self) -> None:
        """Run the timers that are due. `Raft` overrides this."""

    def received(self, peer: str, message: Message) -> None:
        """Handle a message. `Raft` overrides this."""

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803 - pysyncobj's names
        self.tick()

    def _SyncObj__onMessageReceived(self, node: Any, message: Message) -> None:  # noqa: ANN401, N802
        self.received(node.id, message)

    def _SyncObj__generateRaftTimeout(self) -> int:  # noqa: N802
        return self.chance.randint(*self._election_ms)


for _name in DISABLED:
    setattr(SyncObjAdapter, _name, _disabled(_name))
