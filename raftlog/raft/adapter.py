"""The only door to pysyncobj. Everything that touches its private names is in this file.

pysyncobj 0.3.17 is not safe as shipped, and we override its private methods. So exactly that version, with exactly that
source, is accepted: in any other one an override may no longer be called, and nothing would say so.

How the stock class is entered, without changing anything in its module:
- `__raftLog` is a data descriptor here, which drops the journal that `__init__` creates and gives ours, so that term
  and vote are restored from it;
- it has no poller to wait in, no pipe, no thread, no file and no socket: batches on (no pipe is made), autoTick off,
  a transport that carries nothing;
- every stock method that reads the clock, draws a random number, pickles or writes a file is overridden: time and
  chance come from outside. `OVERRIDDEN` is compared with the stock class by a test.

This is override O12, the version (decision 0003).
"""

from __future__ import annotations

import hashlib
import random
import socket
from collections.abc import Callable, Collection
from functools import lru_cache
from importlib import metadata, util
from operator import attrgetter
from pathlib import Path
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
"""SHA-256 of each module that `import pysyncobj` runs, with line feeds as line ends. A test compares the names with
what is loaded."""


def check_engine(version: str, package: Path) -> None:
    """Raise EngineRefused unless this is the release, and the source, that the overrides were written for.

    `package`: the folder that pysyncobj is imported from.
    """
    advice = (
        f'install the exact release ("python -m pip install --force-reinstall pysyncobj=={VERSION}"); for another one '
        "the overrides must be reviewed first, see docs/decisions/0003-pysyncobj-overrides.md"
    )
    if version != VERSION:
        raise EngineRefused(f"pysyncobj {version} is installed, TallyMQ runs with {VERSION} only: {advice}")
    changed = [str(package / name) for name, digest in SOURCE_SHA256.items() if _digest(package / name) != digest]
    if changed:
        raise EngineRefused(f"pysyncobj {version} has been changed after its release ({', '.join(changed)}): {advice}")


def _digest(module: Path) -> str:
    """Return the SHA-256 of a module's source, however its lines end; "" without one."""
    try:
        return hashlib.sha256(module.read_bytes().replace(b"\r\n", b"\n")).hexdigest()
    except FileNotFoundError:
        return ""


def _installed_package() -> Path:
    package = util.find_spec("pysyncobj")
    if package is None or package.origin is None:
        raise EngineRefused(
            f"pysyncobj is not installed: python -m pip install 'tallymq[server]' (it brings {VERSION})"
        )
    return Path(package.origin).parent


# Looked at before it is imported: importing it would run it.
check_engine(metadata.version("pysyncobj"), _installed_package())
_inet_ntop = socket.inet_ntop

from pysyncobj import SyncObj, SyncObjConf  # noqa: E402
from pysyncobj.node import Node  # noqa: E402
from pysyncobj.transport import Transport  # noqa: E402

# Importing pysyncobj replaces this function, for the whole process, with one that works on Windows only.
socket.inet_ntop = _inet_ntop

_member = lru_cache(1024)(Node)
"""pysyncobj's word for a member: of one id, one value will do."""

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
"""pysyncobj's own numbers for the roles."""

SHUT = (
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
"""Stock methods that read the clock, draw, pickle, write files, or hold a fault: our cures are called instead of them.

`OPEN` and `REPLACED` are the others that would; a test reads the stock source and finds none outside these lists.
"""

REPLACED = ("_SyncObj__generateRaftTimeout", "_SyncObj__onMessageReceived", "_onTick")
OPEN = ("__init__",)
"""Reads the clock for three values; the two of them that anyone looks at are set again by ours."""


class StockMethodCalled(AssertionError):
    """A stock method with a known fault was reached: a mistake of ours, caught before it could do harm."""


def _shut(name: str) -> Callable[..., None]:
    def refuse(*_arguments: object, **_options: object) -> None:
        raise StockMethodCalled(f"pysyncobj's {name} has a cure in this room and must not run")

    return refuse


class _Passage(Transport):  # type: ignore[misc]
    """Where pysyncobj expects sockets. It sends nothing by itself: all of its methods that would are shut."""

    def __init__(self) -> None:
        super().__init__(None, None, None)

    @property
    def ready(self) -> bool:
        """Whoever carries messages drops what it cannot carry; there is nothing to wait for."""
        return True

    def setOnUtilityMessageCallback(self, message: str, callback: object) -> None:  # noqa: N802 - pysyncobj's name
        """Leave out the commands that stock accepts from anyone who connects: nobody can send them here."""


def _alias_of(name: str) -> property:
    """Return a property by which the stock class reaches our plain attribute `name`, which we read far more often."""
    return property(attrgetter(name), lambda engine, value: setattr(engine, name, value))


class _OwnJournal:
    """Data descriptor in the place of `__raftLog`: gives our journal and drops the one `__init__` makes."""

    def __get__(self, engine: Engine, _owner: type[Engine]) -> Journal:
        return engine.journal

    def __set__(self, engine: Engine, _value: object) -> None:
        return


class Engine(SyncObj):  # type: ignore[misc]
    """The stock class, entered: its state under readable names, its private methods turned into ours.

    What the stock class still does: it restores and keeps role, term, vote, leader, majority index and applied index,
    knows the members and who is connected, and reads and truncates the log through the journal.
    """

    _SyncObj__raftLog = _OwnJournal()
    _SyncObj__raftState = _alias_of("role")
    _SyncObj__raftCurrentTerm = _alias_of("term")
    _SyncObj__votedForNodeId = _alias_of("voted_for")
    _SyncObj__raftLeader = _alias_of("leader_node")
    _SyncObj__raftCommitIndex = _alias_of("majority_index")
    _SyncObj__raftLastApplied = _alias_of("applied_index")
    _SyncObj__raftElectionDeadline = _alias_of("election_deadline_ms")
    _SyncObj__noopIDx = _alias_of("first_own_index")
    _SyncObj__otherNodes = _alias_of("_other_nodes")
    _SyncObj__connectedNodes = _alias_of("_connected_nodes")
    _SyncObj__selfNode = _alias_of("_self_node")

    role: int
    term: int
    voted_for: str | None
    leader_node: Any
    majority_index: int
    applied_index: int
    election_deadline_ms: int
    first_own_index: int | None
    _other_nodes: Any
    _connected_nodes: Any
    _self_node: Any

    def __init__(
        self,
        *,
        node: str,
        journal: Journal,
        send: Callable[[str, Message], None],
        now_ms: Callable[[], int],
        chance: random.Random,
        election_ms_min: int,
        election_ms_max: int,
    ) -> None:
        self.journal = journal
        self.now_ms = now_ms
        self._carry = send
        self._chance = chance
        self._election_ms = (election_ms_min, election_ms_max)
        self.name = node_of(node)
        self.node = node
        """This node's member id, "" while it is not known."""
        self.peers: tuple[str, ...] = ()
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
        super().__init__(Node(node), [], configuration, nodeClass=Node, transport=_Passage())
        # Stock counts its first entry, which every node invents, as applied; ours starts at the base.
        self.restart_election_timer()

    # What other files use

    def rename(self, member: str) -> None:
        """Go under another member id from now on."""
        self.node = member
        self._self_node = Node(member)

    def set_peers(self, peers: Collection[str]) -> None:
        """Note who the other members are; in the same order on every node."""
        self.peers = tuple(sorted(peers))
        self._other_nodes = {Node(peer) for peer in self.peers}

    @property
    def leader(self) -> str:
        """The leader's name as far as known, else ""."""
        return self.leader_node.id if self.leader_node is not None else ""

    def set_leader(self, peer: str) -> None:
        """Note who leads; "" for nobody, or nobody known."""
        self.leader_node = None if not peer else self.selfNode if peer == self.node else _member(peer)

    def set_role(self, role: int) -> None:
        """Change the role."""
        self._SyncObj__setState(role)

    def set_term(self, term: int, voted_for: str | None) -> None:
        """Note term and vote, in the journal too."""
        self._SyncObj__setCurrentTerm(term, voted_for)

    def truncate(self, from_index: int) -> None:
        """Drop `from_index` and what follows."""
        self._SyncObj__deleteEntriesFrom(from_index)

    def is_connected(self, peer: str) -> bool:
        """Return whether messages to `peer` have a chance to arrive; that is a matter of the node it lives on."""
        return _member(node_of(peer)) in self._connected_nodes

    def connected_nodes(self) -> list[str]:
        """Return the names of the nodes that can be reached, sorted."""
        return sorted(node.id for node in self._connected_nodes)

    def note_connected(self, peer: str) -> None:
        """Note that the node of `peer` can be reached."""
        self._SyncObj__onNodeConnected(_member(node_of(peer)))

    def note_disconnected(self, peer: str) -> None:
        """Note that the node of `peer` cannot be reached."""
        self._SyncObj__onNodeDisconnected(_member(node_of(peer)))

    def restart_election_timer(self) -> None:
        """Give a leader another while to be heard from."""
        self.election_deadline_ms = self.now_ms() + self._SyncObj__generateRaftTimeout()

    def pass_on(self, peer: str, message: Message) -> None:
        """Hand a message to whoever carries it, now."""
        self._carry(peer, message)

    # What the stock class calls, and ours does

    def tick(self) -> None:
        """Do what is due; the last class of the chain says what that is."""

    def received(self, peer: str, message: Message) -> None:
        """Take a message; the last class of the chain says how."""

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803 - pysyncobj's names
        self.tick()

    def _SyncObj__onMessageReceived(self, node: Any, message: Message) -> None:  # noqa: ANN401, N802
        self.received(node.id, message)

    def _SyncObj__generateRaftTimeout(self) -> int:  # noqa: N802
        low, high = self._election_ms
        return self._chance.randint(low, high)


for _name in SHUT:
    setattr(Engine, _name, _shut(_name))
