"""The first frame in each direction: who speaks, of which cluster, by which version. Nothing is trusted before it."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from tallymq.proto.hello_pb2 import Hello, TurnedAway
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.storage.starts import EARLIER_RUNS_MAX
from tallymq.txn.model.types import RULES_VERSION

FORMAT_VERSION = 1
"""Version of the frames between nodes."""
HELLO_BYTES_MAX = 4096
ID_BYTES_MAX = 16
ADDRESS_LENGTH_MAX = 261


class HelloRefused(Exception):
    """The other end is not whom this node may talk to; the text is for the log, never for the other end."""


class TurnedDown(HelloRefused):
    """The other end is told this one's `reason`, for it must not go on as it is."""

    reason = TurnedAway.REASON_UNSPECIFIED


class OtherDirectory(TurnedDown):
    """The other end is a node of the cluster with another data directory than its own."""

    reason = TurnedAway.REASON_OTHER_DIRECTORY

    def __init__(self) -> None:
        super().__init__("it has another data directory than the one that its node is known by")


class OtherFounders(TurnedDown):
    """The other end would found, or founded, shards that other nodes have already."""

    reason = TurnedAway.REASON_OTHER_FOUNDERS

    def __init__(self) -> None:
        super().__init__("it was first started with other `members`, and is not known to be of this cluster")


class OtherCopy(TurnedDown):
    """The other end is a node of the cluster that was met with another copy of its data directory."""

    reason = TurnedAway.REASON_OTHER_COPY

    def __init__(self, start: int) -> None:
        super().__init__(
            f"its data directory was copied: start {start} of it was another process than the one met here"
        )


@dataclass(frozen=True, slots=True)
class Greeting:
    """Who the other end is: its name, its data directory, and which start of that (see hello.proto).

    `rules_version` is 0 where it did not tell; `member` is its id in the metadata shard, "" where it has none;
    `reached` is where clients and peers reach it, as it says; `admits`: it can let a machine in; `founders` is a digest
    of the founders' names, b"" where it tells none. `is_certified`: its certificate says that it is a node.
    `earlier_runs` are those of the starts before this one, the latest first.
    """

    node: str
    directory: bytes = b""
    start: int = 0
    run: bytes = b""
    rules_version: int = 0
    member: str = ""
    reached: tuple[str, str] = ("", "")
    takes_service: bool = False
    admits: bool = False
    founders: bytes = b""
    is_certified: bool = False
    earlier_runs: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class Identity:
    """What this node says of itself, and whom it accepts."""

    cluster: str
    node: str
    shard_count: int
    software_version: str
    peers: Collection[str]
    directory: bytes = b""
    start: int = 0
    run: bytes = b""
    reached: tuple[str, str] = ("", "")
    admits: bool = False
    copies: int = VOTERS_MAX
    founders: bytes = b""
    earlier_runs: tuple[bytes, ...] = ()

    def hello(self, to_node: str, member: str = "") -> bytes:
        """The payload of this node's hello to that one; `member` is this node's id in the metadata shard."""
        return Hello(
            format_version=FORMAT_VERSION,
            cluster=self.cluster,
            node=self.node,
            shard_count=self.shard_count,
            software_version=self.software_version,
            to_node=to_node,
            directory=self.directory,
            start=self.start,
            run=self.run,
            rules_version=RULES_VERSION,
            member=member,
            client_address=self.reached[0],
            peer_address=self.reached[1],
            takes_service=True,
            admits=self.admits,
            copies=0 if self.copies == VOTERS_MAX else self.copies,
            founders=self.founders,
            earlier_runs=self.earlier_runs,
        ).SerializeToString()

    def check(self, payload: bytes, certified_name: str | None, expected: str | None) -> Greeting:
        """Return which node sent this hello, whether or not it is one of `peers`.

        `certified_name` is the common name of its verified certificate, None only where TLS is off; `expected` is whom
        this node dialled. Raises HelloRefused.
        """
        try:
            hello = Hello.FromString(payload)
        except DecodeError:
            raise HelloRefused("its hello is not one") from None
        self._check_cluster(hello)
        if hello.node == self.node:
            raise HelloRefused(stranger(hello.node))
        if hello.to_node != self.node:
            raise HelloRefused(f"it looks for {hello.to_node!r}, this node is {self.node!r}")
        if certified_name is not None and hello.node != certified_name:
            raise HelloRefused(f"it calls itself {hello.node!r}, its certificate says {certified_name!r}")
        if expected is not None and hello.node != expected:
            raise HelloRefused(f"{hello.node!r} answered where {expected!r} was dialled")
        return _greeting(hello)

    def _check_cluster(self, hello: Hello) -> None:
        """Refuse whoever is of another cluster, or of one that was made in another way."""
        if hello.format_version != FORMAT_VERSION:
            raise HelloRefused(f"it speaks version {hello.format_version}, this node {FORMAT_VERSION}")
        if hello.cluster != self.cluster:
            raise HelloRefused(f"it is of cluster {hello.cluster!r}, this node of {self.cluster!r}")
        if hello.shard_count != self.shard_count:
            raise HelloRefused(f"it has {hello.shard_count} shards, this node {self.shard_count}")
        if (hello.copies or VOTERS_MAX) != self.copies:
            raise HelloRefused(f"it has {hello.copies or VOTERS_MAX} copies of each shard, this node {self.copies}")


def stranger(node: str) -> str:
    """Return why a node that is no peer is not heard."""
    return f"it calls itself {node!r}, which is no other member"


def encode_turned_away(refusal: TurnedDown) -> bytes:
    """Return what a node is told that must not go on as it is."""
    return TurnedAway(reason=refusal.reason).SerializeToString()


def reason_of(payload: bytes) -> int:
    """Return why the other end turns this node away. Raises HelloRefused where it says nothing sensible."""
    try:
        return TurnedAway.FromString(payload).reason
    except DecodeError:
        raise HelloRefused("it turns this node away in words that are none") from None


def _greeting(hello: Hello) -> Greeting:
    if max(map(len, (hello.directory, hello.run, hello.founders, *hello.earlier_runs))) > ID_BYTES_MAX:
        raise HelloRefused("its hello has an id that is too long")
    if len(hello.earlier_runs) > EARLIER_RUNS_MAX:
        raise HelloRefused("its hello has too many runs")
    reached = (hello.client_address, hello.peer_address)
    if max(map(len, reached)) > ADDRESS_LENGTH_MAX:
        raise HelloRefused("its hello has an address that is too long")
    return Greeting(
        hello.node,
        hello.directory,
        hello.start,
        hello.run,
        hello.rules_version,
        hello.member,
        reached,
        hello.takes_service,
        hello.admits,
        hello.founders,
        earlier_runs=tuple(hello.earlier_runs),
    )
