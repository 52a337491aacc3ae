"""A shard's Raft configuration: its members, its encoding and the allowed changes.

- A change affects the vote of at most one member, so the majorities of consecutive configurations overlap and cannot
  elect two leaders (Ongaro's dissertation, 4.1).
- A new member starts as a learner, which receives all entries but is not part of any quorum.
- Member IDs are never reused. A bootstrap member's ID is its node name. An added member's is `node+K`, where K is the
  index of the entry that added it. A node that lost its disk returns under a new ID, so its old votes and
  acknowledgements are never attributed to it.
- A node that loses part of a shard's acknowledged state draws a new storage ID. From then on it acts only as the member
  that was added for that storage ID.
- A member with an unknown data directory is bound once to the directory it presents, and no other is accepted later.
- An invalid encoded configuration is rejected as a whole.

A configuration is a log entry whose payload starts with `ff ff ff ff`, and takes effect when it is appended. A change
must leave a responsive quorum and one to five voters.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Literal

import msgspec
from google.protobuf.message import DecodeError as ProtobufDecodeError

from tallymq.proto import replicated_pb2

VOTERS_MAX = 5
NODES_MAX = 32
"""Maximum cluster size if shards live on a subset of the nodes. Otherwise the maximum is `VOTERS_MAX`."""
LEARNERS_MAX = NODES_MAX
MARK = b"\xff\xff\xff\xff"
"""Prefix of a configuration entry's payload. Read as a header length, it is too large for any ordinary entry."""
MARK_BYTES = len(MARK)
FORMAT_VERSION = 1
CONFIGURATION_BYTES_MAX = 64 * 1024
"""Several times the largest valid size. Without a limit, a 16 MB frame could decode to 1.7 GB of members."""
HOST_LENGTH_MAX = 255
_IDS_MAX = 1024
"""Size of the caches of parsed member IDs. There are few IDs, and every message needs some parsed."""
NODE_LENGTH_MAX = 63
DIRECTORY_BYTES = 16

Membership = Literal["voter", "learner", "none"]
"""A node's role in a shard."""


class ChangeRejection(Enum):
    """Why a membership change or leadership transfer was rejected. Each is definite: no entry was appended."""

    NOT_LEADER = "this node does not lead the shard"
    NOT_READY = "the leader has not applied an entry of its own term yet; try again"
    CHANGE_IN_PROGRESS = "another membership change is not applied yet; wait for it"
    TRANSFER_IN_PROGRESS = "a leadership transfer is in progress; ask the next leader"
    ALREADY_A_MEMBER = "the node is a member already"
    NOT_A_MEMBER = "there is no such member"
    NOT_A_LEARNER = "the member is not a learner"
    NOT_A_VOTER = "the member is not a voter"
    TOO_MANY_VOTERS = "the shard has the maximum number of voters; remove one first"
    TOO_MANY_LEARNERS = "the shard has the maximum number of learners; promote or remove one first"
    LAST_VOTER = "it is the last voter; add another one first"
    NOT_CAUGHT_UP = "the learner is too far behind; wait until it has caught up"
    WOULD_LOSE_QUORUM = "no majority of the remaining voters is reachable; bring them back, or remove those first"
    ALREADY_BOUND = "the members' data directories are known already, or there are no such members"
    BAD_PLACE = "the node's name, host or port is invalid"
    NOT_IN_TIME = "the member did not take over within an election timeout; this node remains the leader"


class ConfigurationDamaged(ValueError):
    """The bytes are not a configuration that this version can read. The shard must stop."""


class Place(msgspec.Struct, frozen=True):
    """A member of a shard: its ID, its node and the node's peer address.

    `storage_id` is the storage ID for which the member was added; 0 if the node never lost state. `returning` marks a
    learner that was a voter before it lost state, and is due to regain its vote.
    """

    member: str
    node: str
    host: str
    port: int
    storage_id: int = 0
    returning: bool = False
    directory: bytes = b""
    """ID of the data directory to which the member is bound; b"" if it is unbound."""


class Configuration(msgspec.Struct, frozen=True):
    """A shard's voters and learners, each sorted by member ID."""

    voters: tuple[Place, ...] = ()
    learners: tuple[Place, ...] = ()

    @property
    def places(self) -> tuple[Place, ...]:
        """All members."""
        return self.voters + self.learners

    @property
    def voter_names(self) -> frozenset[str]:
        """The voters' IDs."""
        return frozenset(place.member for place in self.voters)

    @property
    def names(self) -> frozenset[str]:
        """The IDs of all members."""
        return frozenset(place.member for place in self.places)

    def place(self, member: str) -> Place | None:
        """Return the member with this ID, or None."""
        return next((place for place in self.places if place.member == member), None)

    def place_on(self, node: str) -> Place | None:
        """Return the member on `node`, or None."""
        return next((place for place in self.places if place.node == node), None)

    def member_on(self, node: str) -> str:
        """Return the ID of the member on `node`, or ""."""
        place = self.place_on(node)
        return "" if place is None else place.member


@dataclass(frozen=True, slots=True)
class AddLearner:
    """Add a node as a learner. Its ID is derived from this entry's index."""

    node: str
    host: str
    port: int
    directory: bytes = b""


@dataclass(frozen=True, slots=True)
class Promote:
    """Make a learner a voter."""

    member: str


@dataclass(frozen=True, slots=True)
class Demote:
    """Make a voter a learner, or make a returning learner a permanent one."""

    member: str


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a member permanently. Its ID is never reused."""

    member: str


@dataclass(frozen=True, slots=True)
class Renew:
    """Re-add a member that lost state as a learner, with an ID derived from this entry's index.

    A voter becomes a returning learner, which regains its vote after catching up.
    """

    member: str
    storage_id: int


@dataclass(frozen=True, slots=True)
class Bind:
    """Bind unbound members to data directories (directory ID by member ID). The voters do not change."""

    directories: Mapping[str, bytes]


Change = AddLearner | Promote | Demote | Remove | Renew | Bind


@lru_cache(_IDS_MAX)
def node_of(member: str) -> str:
    """Return a member's node name. Node names cannot contain '+'."""
    return member.partition("+")[0]


@lru_cache(_IDS_MAX)
def incarnation_of(member: str) -> int:
    """Return the index of the entry that added the member; 0 for a bootstrap member, -1 for an invalid ID."""
    node, plus, digits = member.partition("+")
    if not node or "@" in node:
        # Reject the form that `address` returns: its storage ID would be parsed later without validation.
        return -1
    if not plus:
        return 0
    return int(digits) if digits.isascii() and digits.isdecimal() and 0 < len(digits) <= 19 and digits[0] != "0" else -1


def address(member: str, storage_id: int) -> str:
    """Return a member ID qualified with its storage ID, if it has one."""
    return f"{member}@{storage_id:x}" if storage_id else member


@lru_cache(_IDS_MAX)
def split_address(addressed: str) -> tuple[str, int]:
    """Split an `address` into member ID and storage ID. Node names cannot contain '@'."""
    member, _, storage_id = addressed.partition("@")
    return member, int(storage_id, 16) if storage_id else 0


def initial_configuration(voters: tuple[Place, ...], learners: tuple[Place, ...] = ()) -> Configuration:
    """Return a shard's initial configuration."""
    return Configuration(_sorted(voters), _sorted(learners))


def nodes_max(replication_factor: int) -> int:
    """Return the maximum cluster size for a replication factor."""
    return VOTERS_MAX if replication_factor == VOTERS_MAX else NODES_MAX


def changed(now: Configuration, change: Change, index: int) -> Configuration | ChangeRejection:
    """Return the configuration after applying `change` at log index `index`, or the reason for rejecting it."""
    if isinstance(change, AddLearner):
        return _added(now, change, index)
    if isinstance(change, Bind):
        return _bound(now, change)
    place = now.place(change.member)
    if place is None:
        return ChangeRejection.NOT_A_MEMBER
    if isinstance(change, Promote):
        return _promoted(now, place)
    votes = change.member in now.voter_names
    others = tuple(item for item in now.voters if item.member != change.member)
    listening = tuple(item for item in now.learners if item.member != change.member)
    if isinstance(change, Demote) and not (votes or place.returning):
        return ChangeRejection.NOT_A_VOTER
    if votes and not others:
        return ChangeRejection.LAST_VOTER
    if isinstance(change, Remove):
        return Configuration(others, listening)
    if len(listening) >= LEARNERS_MAX:
        return ChangeRejection.TOO_MANY_LEARNERS
    learner = _renewed(place, change, index, votes=votes) if isinstance(change, Renew) else _not_returning(place)
    return Configuration(others, _sorted((*listening, learner)))


def _bound(now: Configuration, change: Bind) -> Configuration | ChangeRejection:
    if len(now.voters) > VOTERS_MAX:
        # Stored data: early releases allowed more bootstrap members than a configuration entry can list.
        return ChangeRejection.TOO_MANY_VOTERS

    def bound(place: Place) -> Place:
        directory = place.directory or change.directories.get(place.member, b"")
        return msgspec.structs.replace(place, directory=directory)

    found = Configuration(tuple(map(bound, now.voters)), tuple(map(bound, now.learners)))
    if any(map(_fault, found.places)):
        return ChangeRejection.BAD_PLACE
    return ChangeRejection.ALREADY_BOUND if found == now else found


def _promoted(now: Configuration, place: Place) -> Configuration | ChangeRejection:
    if place.member in now.voter_names:
        return ChangeRejection.NOT_A_LEARNER
    if len(now.voters) >= VOTERS_MAX:
        return ChangeRejection.TOO_MANY_VOTERS
    listening = tuple(item for item in now.learners if item != place)
    return Configuration(_sorted((*now.voters, _not_returning(place))), listening)


def _renewed(place: Place, change: Renew, index: int, *, votes: bool) -> Place:
    returning = votes or place.returning
    return msgspec.structs.replace(
        place, member=f"{place.node}+{index}", storage_id=change.storage_id, returning=returning
    )


def _not_returning(place: Place) -> Place:
    return msgspec.structs.replace(place, returning=False)


def _added(now: Configuration, change: AddLearner, index: int) -> Configuration | ChangeRejection:
    place = Place(f"{change.node}+{index}", change.node, change.host, change.port, directory=change.directory)
    if _fault(place):
        return ChangeRejection.BAD_PLACE
    if now.member_on(change.node):
        return ChangeRejection.ALREADY_A_MEMBER
    if len(now.learners) >= LEARNERS_MAX:
        return ChangeRejection.TOO_MANY_LEARNERS
    return Configuration(now.voters, _sorted((*now.learners, place)))


def _sorted(places: tuple[Place, ...]) -> tuple[Place, ...]:
    return tuple(sorted(places, key=lambda place: place.member))


def is_configuration(payload: bytes | memoryview) -> bool:
    """Return whether an entry's payload is a configuration."""
    return bytes(payload[:MARK_BYTES]) == MARK


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode a configuration deterministically, for an entry's payload or the log's base."""
    message = replicated_pb2.Configuration(
        format_version=FORMAT_VERSION,
        voters=[_packed(place) for place in configuration.voters],
        learners=[_packed(place) for place in configuration.learners],
    )
    return MARK + message.SerializeToString(deterministic=True)


def _packed(place: Place) -> replicated_pb2.Place:
    return replicated_pb2.Place(
        member=place.member,
        node=place.node,
        host=place.host,
        port=place.port,
        storage_id=place.storage_id,
        returning=place.returning,
        directory=place.directory,
    )


def decode_configuration(payload: bytes | memoryview) -> Configuration:
    """Decode the output of `encode_configuration`. Raises ConfigurationDamaged."""
    if not is_configuration(payload):
        raise ConfigurationDamaged("the configuration marker is missing")
    if len(payload) > CONFIGURATION_BYTES_MAX:
        raise ConfigurationDamaged(f"it has {len(payload)} bytes")
    try:
        message = replicated_pb2.Configuration.FromString(bytes(payload[len(MARK) :]))
    except ProtobufDecodeError as error:
        raise ConfigurationDamaged("it cannot be parsed") from error
    if message.format_version != FORMAT_VERSION:
        raise ConfigurationDamaged(
            f"it has format {message.format_version}, this version supports {FORMAT_VERSION}; install the version that "
            "the other nodes run"
        )
    found = Configuration(tuple(map(_place, message.voters)), tuple(map(_place, message.learners)))
    fault = _faults(found)
    if fault:
        raise ConfigurationDamaged(fault)
    return found


def _place(packed: replicated_pb2.Place) -> Place:
    return Place(
        packed.member, packed.node, packed.host, packed.port, packed.storage_id, packed.returning, packed.directory
    )


def _faults(found: Configuration) -> str:
    if not 1 <= len(found.voters) <= VOTERS_MAX or len(found.learners) > LEARNERS_MAX:
        return f"{len(found.voters)} voters and {len(found.learners)} learners"
    if (_sorted(found.voters), _sorted(found.learners)) != (found.voters, found.learners):
        return "its members are not in order"
    if len({place.node for place in found.places}) != len(found.places):
        return "a node is named twice"
    return next((fault for fault in map(_fault, found.places) if fault), "")


def _fault(place: Place) -> str:
    if node_of(place.member) != place.node or incarnation_of(place.member) < 0:
        return f"{place.member!r} is not a valid member ID for node {place.node!r}"
    if not 0 < len(place.node) <= NODE_LENGTH_MAX or not place.node.isprintable() or "+" in place.node:
        return f"{place.node!r} is not a valid node name"
    if len(place.host) > HOST_LENGTH_MAX or not 0 <= place.port <= 65_535:
        return f"{place.host!r}, port {place.port} is not a valid address"
    if len(place.directory) not in (0, DIRECTORY_BYTES):
        return f"{len(place.directory)} bytes is not a valid directory ID length"
    return ""
