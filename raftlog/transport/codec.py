"""Encodes Raft messages (`raft.messages`) and log entries (`txn.model.commands.Entry`).

Both use the layout `header length (u32, little-endian) | protobuf header | raw bytes`. In an entry of format 2, the
header has no commands, and the raw bytes begin with `length (u32) | packed commands` (see `packed_commands`).

- Input from a peer or a disk is parsed strictly. Anything unexpected raises DecodeError.
- An entry from a newer version raises UnknownEntry, which stops the shard. It is never skipped.
- Bodies and payloads are not copied: encoders return a list of buffers to be written in order.
"""

import struct
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, NamedTuple, get_args

import msgspec
from google.protobuf.message import DecodeError as ProtobufDecodeError
from google.protobuf.message import Message as Protobuf

from tallymq.proto import raft_pb2, replicated_pb2
from tallymq.raftlog.membership import address, incarnation_of, split_address
from tallymq.raftlog.raft.messages import (
    AppendEntries,
    AppendReply,
    LogEntry,
    Message,
    Payload,
    RemovalNotice,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tallymq.raftlog.settings import FRAME_BYTES_MAX
from tallymq.raftlog.transport import packed_commands
from tallymq.txn.model import commands
from tallymq.txn.model.types import PACKED_ENTRIES_VERSION, STATE_MACHINE_VERSION
from tallymq.txn.model.versions import machine_version

FORMAT_VERSION = 1
"""The format of every message, and of an entry whose commands are in its header."""
PACKED_FORMAT_VERSION = 2
"""The format of an entry with packed commands. Higher formats are rejected."""

HEADER_BYTES_MAX = 8 << 20
"""Maximum size of an entry's header. Larger than any single command that a client may send."""
ENTRIES_MAX = 4096
"""Maximum entries per message. The sender also limits a message's size in bytes."""

MEMBER_LENGTH_MAX = 128
NUMBER_MAX = (1 << 63) - 1
"""Maximum term, index or sequence number: the largest signed 64-bit integer."""

LENGTH = struct.Struct("<I")


class DecodeError(ValueError):
    """The input is malformed. None of it was used."""


class UnknownEntry(ValueError):
    """The entry needs a newer version of TallyMQ. The shard stops until that is installed."""


# Messages


class Addressed(NamedTuple):
    """A message with its shard, sender and recipient. A member ID is "" if the frame omits it.

    `to_member` includes the storage ID (see `membership.address`).
    """

    shard: int
    message: Message
    from_member: str
    to_member: str


def encode_message(shard: int, message: Message, from_member: str = "", to_member: str = "") -> list[Payload]:
    """Return the buffers of one frame: the length-prefixed header, then each entry's payload."""
    member, storage_id = split_address(to_member)
    header = raft_pb2.Message(
        format_version=FORMAT_VERSION, shard=shard, from_member=from_member, to_member=member, to_storage_id=storage_id
    )
    payloads: list[Payload] = []
    if type(message) is AppendEntries:
        append = header.append_entries
        append.term = message.term
        append.sequence = message.sequence
        append.previous_index = message.previous_index
        append.previous_term = message.previous_term
        append.leader_commit = message.leader_commit
        if message.entries:
            payloads = [entry.payload for entry in message.entries]
            append.entry_terms.extend([entry.term for entry in message.entries])
            append.entry_lengths.extend(map(len, payloads))
        append.SetInParent()
    elif type(message) is AppendReply:
        reply = header.append_reply
        reply.term = message.term
        reply.sequence = message.sequence
        reply.match_index = message.match_index
        reply.synced_index = message.synced_index
        reply.reset_index = message.reset_index
        reply.clock_ms = message.clock_ms
        reply.rejoin_storage_id = message.rejoin_storage_id
        reply.lacks_space = message.lacks_space
        reply.rejects_new_replicas = message.rejects_new_replicas
        reply.has_backlog = message.has_backlog
        reply.sync_ms = message.sync_ms
        reply.SetInParent()
    elif isinstance(message, RequestVote):
        request = raft_pb2.RequestVote(
            term=message.term, last_index=message.last_index, last_term=message.last_term, pre_vote=message.pre_vote
        )
        header.request_vote.CopyFrom(request)
    elif isinstance(message, VoteReply):
        header.vote_reply.CopyFrom(
            raft_pb2.VoteReply(term=message.term, granted=message.granted, pre_vote=message.pre_vote)
        )
    elif isinstance(message, TimeoutNow):
        header.timeout_now.CopyFrom(raft_pb2.TimeoutNow(**msgspec.structs.asdict(message)))
    else:
        header.removal_notice.CopyFrom(raft_pb2.RemovalNotice(**msgspec.structs.asdict(message)))
    packed = header.SerializeToString()
    return [LENGTH.pack(len(packed)) + packed, *payloads]


def decode_addressed(frame: Payload) -> Addressed:
    """Decode a frame. Entry payloads are views of `frame`. Raises DecodeError."""
    whole = memoryview(frame)
    if len(whole) > FRAME_BYTES_MAX:
        raise DecodeError(f"frame of {len(whole)} bytes, more than {FRAME_BYTES_MAX}")
    header, rest = _split(whole, raft_pb2.Message)
    if header.format_version != FORMAT_VERSION:
        raise DecodeError(f"message format {header.format_version}, this version supports {FORMAT_VERSION}")
    for member in (header.from_member, header.to_member):
        if member and (len(member) > MEMBER_LENGTH_MAX or incarnation_of(member) < 0):
            raise DecodeError("invalid member ID")
    to_member, to_storage_id = header.to_member, header.to_storage_id
    if to_storage_id:
        to_member = address(to_member, to_storage_id) if to_member else ""
    return Addressed(header.shard, _message(header, rest), header.from_member, to_member)


def _message(header: raft_pb2.Message, rest: memoryview) -> Message:
    kind = header.WhichOneof("kind")
    if kind == "append_entries":
        return _append_entries(header.append_entries, rest)
    if len(rest):
        raise DecodeError("trailing bytes after a message without entries")
    if kind == "append_reply":
        return _append_reply(header.append_reply)
    if kind == "request_vote":
        vote = header.request_vote
        check_numbers(vote.term, vote.last_index, vote.last_term)
        if not vote.last_term <= vote.term or vote.term == 0:
            raise DecodeError("vote request in term 0 or below its last log term")
        return RequestVote(vote.term, vote.last_index, vote.last_term, vote.pre_vote)
    if kind == "vote_reply":
        reply = header.vote_reply
        check_numbers(reply.term)
        return VoteReply(reply.term, reply.granted, reply.pre_vote)
    if kind == "timeout_now":
        _check_leader_term(header.timeout_now.term)
        return TimeoutNow(header.timeout_now.term)
    if kind == "removal_notice":
        _check_leader_term(header.removal_notice.term)
        check_numbers(header.removal_notice.index)
        if header.removal_notice.index == 0:
            raise DecodeError("removal notice with index 0")
        return RemovalNotice(header.removal_notice.term, header.removal_notice.index)
    raise DecodeError("unknown message kind")


def _check_leader_term(term: int) -> None:
    check_numbers(term)
    if term == 0:
        raise DecodeError("a leader in term 0")


def _append_entries(append: raft_pb2.AppendEntries, rest: memoryview) -> AppendEntries:
    terms, lengths = list(append.entry_terms), list(append.entry_lengths)
    if len(terms) != len(lengths) or len(terms) > ENTRIES_MAX:
        raise DecodeError("too many entries, or unequal numbers of terms and lengths")
    if sum(lengths) != len(rest):
        raise DecodeError("entry lengths do not match the payload size")
    check_numbers(append.sequence, append.previous_index + len(terms), append.leader_commit, append.term)
    last = append.previous_term
    for term in [*terms, append.term]:
        if term < last:
            raise DecodeError("entry terms decrease")
        last = term
    if append.term == 0 or (append.previous_index == 0 and append.previous_term != 0) or 0 in terms:
        raise DecodeError("an entry or a leader in term 0")
    entries, start = [], 0
    for term, length in zip(terms, lengths, strict=True):
        entries.append(LogEntry(term, rest[start : start + length]))
        start += length
    return AppendEntries(
        append.term,
        append.sequence,
        append.previous_index,
        append.previous_term,
        append.leader_commit,
        tuple(entries),
    )


def _append_reply(reply: raft_pb2.AppendReply) -> AppendReply:
    check_numbers(
        reply.term,
        reply.sequence,
        reply.match_index,
        reply.synced_index,
        reply.reset_index,
        reply.clock_ms,
        reply.sync_ms,
    )
    if reply.synced_index > reply.match_index:
        raise DecodeError("synced index exceeds match index")
    return AppendReply(
        reply.term,
        reply.sequence,
        reply.match_index,
        reply.synced_index,
        reply.reset_index,
        reply.clock_ms,
        reply.rejoin_storage_id,
        reply.lacks_space,
        reply.rejects_new_replicas,
        reply.has_backlog,
        reply.sync_ms,
    )


def check_numbers(*numbers: int) -> None:
    """Raise DecodeError unless every number is between 0 and `NUMBER_MAX`."""
    for number in numbers:
        if not 0 <= number <= NUMBER_MAX:
            raise DecodeError(f"number out of range: {number}")


def _split[M: Protobuf](whole: memoryview, header_type: type[M]) -> tuple[M, memoryview]:
    """Return the parsed header and the bytes after it."""
    size_bytes = len(whole)
    if size_bytes < LENGTH.size:
        raise DecodeError("shorter than a header length")
    (length,) = LENGTH.unpack_from(whole)
    end = LENGTH.size + length
    if length > HEADER_BYTES_MAX or end > size_bytes:
        raise DecodeError(f"header of {length} bytes in {size_bytes}")
    try:
        return header_type.FromString(bytes(whole[LENGTH.size : end])), whole[end:]
    except ProtobufDecodeError as error:
        raise DecodeError("malformed header") from error


# Entries


class _Conversion(NamedTuple):
    """Converts a field whose struct and protobuf representations differ. `at` is the field's position."""

    at: int
    name: str
    pack: Callable[[Any], Any]
    unpack: Callable[[Any], Any]


def _bits_to_bytes(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def _bytes_to_bits(packed: bytes) -> int:
    return int.from_bytes(packed, "little")


class _Plan:
    """Converts between a command struct and its protobuf message, which has the same field names in the same order."""

    def __init__(self, struct: type[msgspec.Struct]) -> None:
        self.struct = struct
        fields = msgspec.structs.fields(struct)
        self.conversions = tuple(filter(None, [self._conversion(at, field) for at, field in enumerate(fields)]))
        # Read all fields in one call: a call per field would dominate the cost of small commands.
        self._values_of: Callable[[Any], tuple[Any, ...]] = _getter([field.name for field in fields])

    def _conversion(self, at: int, field: msgspec.structs.FieldInfo) -> _Conversion | None:
        name, kind = field.name, field.type
        if self.struct is commands.Decision and name in ("commit", "roll_back"):
            return _Conversion(at, name, _bits_to_bytes, _bytes_to_bits)
        inner = (get_args(kind) or (kind,))[0]
        if not (isinstance(inner, type) and issubclass(inner, msgspec.Struct)):
            return _Conversion(at, name, tuple, tuple) if get_args(kind) else None
        plan = _plan(inner)
        if not get_args(kind):
            if field.required:
                return _Conversion(at, name, plan.pack, plan.unpack)
            # Omit the default, so that a command that does not use a newer field keeps its encoding.
            return _Conversion(
                at, name, lambda value: None if value == field.default else plan.pack(value), plan.unpack
            )
        return _Conversion(
            at,
            name,
            lambda values: [plan.pack(value) for value in values],
            lambda values: tuple([plan.unpack(value) for value in values]),
        )

    def pack(self, value: msgspec.Struct) -> dict[str, Any]:
        """Return the message's fields as a dict, so that protobuf can build it in place without a copy."""
        values = msgspec.structs.asdict(value)
        for _, name, pack, _ in self.conversions:
            values[name] = pack(values[name])
        return values

    def unpack(self, message: Protobuf) -> Any:  # noqa: ANN401 - an instance of self.struct
        if not self.conversions:
            return self.struct(*self._values_of(message))
        values = list(self._values_of(message))
        for at, _, _, unpack in self.conversions:
            values[at] = unpack(values[at])
        return self.struct(*values)


def _getter(names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
    if len(names) > 1:
        return attrgetter(*names)
    return lambda value: tuple([getattr(value, name) for name in names])


_plans: dict[type[msgspec.Struct], _Plan] = {}


def _plan(struct: type[msgspec.Struct]) -> _Plan:
    if struct not in _plans:
        _plans[struct] = _Plan(struct)
    return _plans[struct]


def _kind(struct: type[msgspec.Struct]) -> str:
    """Return a command's field name in the oneof, such as create_topic for CreateTopic."""
    return "".join("_" + letter.lower() if letter.isupper() else letter for letter in struct.__name__).lstrip("_")


_KIND_OF: dict[type[msgspec.Struct], str] = {struct: _kind(struct) for struct in get_args(commands.Command)}
_PLAN_OF: dict[str, _Plan] = {kind: _plan(struct) for struct, kind in _KIND_OF.items()}


_Parts = Sequence[tuple[commands.Command, Sequence[Payload]]]


def encode_entry(stamped_ms: int, joined: _Parts, *, may_pack: bool = False) -> list[Payload]:
    """Return the buffers of an entry's payload: the header with the commands, then the bodies.

    `joined` pairs each command with one body per batch, in order. `may_pack` says that every member reads format 2.
    Raises ValueError if the bodies do not match or the header is too large.
    """
    return (may_pack and _encode_packed(stamped_ms, joined)) or _encode_protobuf(stamped_ms, joined)


def _encode_packed(stamped_ms: int, joined: _Parts) -> list[Payload] | None:
    """Encode an entry of format 2. Return None if its commands do not fit, so that format 1 takes or rejects them."""
    all_commands = [command for command, _ in joined]
    packed = packed_commands.pack(all_commands)
    if packed is None or len(packed) > HEADER_BYTES_MAX:
        return None
    bodies: list[Payload] = []
    for command, command_bodies in joined:
        if [batch.length for batch in getattr(command, "batches", ())] != [len(body) for body in command_bodies]:
            raise ValueError("the bodies do not match the command's batches")
        bodies += command_bodies
    version = machine_version(all_commands, at_least=PACKED_ENTRIES_VERSION)
    header = replicated_pb2.Entry(format_version=PACKED_FORMAT_VERSION, machine_version=version, stamped_ms=stamped_ms)
    header_bytes = header.SerializeToString()
    return [LENGTH.pack(len(header_bytes)) + header_bytes + LENGTH.pack(len(packed)) + packed, *bodies]


def _encode_protobuf(stamped_ms: int, joined: _Parts) -> list[Payload]:
    """Encode an entry of format 1, with each batch's offset filled in."""
    version = machine_version(command for command, _ in joined)
    header = replicated_pb2.Entry(format_version=FORMAT_VERSION, machine_version=version, stamped_ms=stamped_ms)
    bodies: list[Payload] = []
    batches: list[replicated_pb2.Batch] = []
    for command, command_bodies in joined:
        kind = _KIND_OF[type(command)]
        fields: dict[str, Any] = {kind: _PLAN_OF[kind].pack(command)}
        packed = header.commands.add(**fields)
        own = getattr(getattr(packed, kind), "batches", ())
        if [batch.length for batch in own] != [len(body) for body in command_bodies]:
            raise ValueError("the bodies do not match the command's batches")
        batches.extend(own)
        bodies.extend(command_bodies)
    # `start` has a fixed width, so any nonzero placeholder gives the final header size. Protobuf would omit a zero.
    for batch in batches:
        batch.start = 1
    start = LENGTH.size + header.ByteSize()
    for batch in batches:
        batch.start = start
        start += batch.length
    header_bytes = header.SerializeToString()
    if len(header_bytes) > HEADER_BYTES_MAX:
        # No node could decode this entry, so the shard would stop everywhere, and again after every restart.
        raise ValueError(f"its header would have {len(header_bytes)} bytes; the limit is {HEADER_BYTES_MAX}")
    return [LENGTH.pack(len(header_bytes)) + header_bytes, *bodies]


def decode_entry(index: int, payload: Payload) -> commands.Entry:
    """Decode the entry at `index` without reading its bodies. Raises DecodeError or UnknownEntry."""
    whole = memoryview(payload)
    header, rest = _split(whole, replicated_pb2.Entry)
    if header.format_version > PACKED_FORMAT_VERSION or header.machine_version > STATE_MACHINE_VERSION:
        raise UnknownEntry(
            f"entry {index} has format {header.format_version} and state machine version {header.machine_version}, "
            f"this node supports {PACKED_FORMAT_VERSION} and {STATE_MACHINE_VERSION}; "
            "install the version that the other nodes run"
        )
    if header.format_version == PACKED_FORMAT_VERSION:
        return commands.Entry(index, header.stamped_ms, _unpack_commands(index, rest, len(whole)))
    return commands.Entry(
        index, header.stamped_ms, tuple([_command(index, packed, len(whole)) for packed in header.commands])
    )


def _unpack_commands(index: int, rest: memoryview, payload_bytes: int) -> tuple[commands.Command, ...]:
    """Return the packed commands at the start of `rest`, with each batch's offset filled in."""
    try:
        (length,) = LENGTH.unpack_from(rest)
        unpacked = packed_commands.unpack(rest[LENGTH.size : LENGTH.size + min(length, HEADER_BYTES_MAX)])
    except (struct.error, ValueError, RecursionError) as error:
        raise DecodeError(f"entry {index} has malformed commands") from error
    start = payload_bytes - len(rest) + LENGTH.size + length
    for command in unpacked:
        for batch in getattr(command, "batches", ()):
            if batch.length < 0:
                raise DecodeError(f"entry {index} has a batch outside its own bytes")
            # The batch was just decoded, so nothing else sees it change.
            msgspec.structs.force_setattr(batch, "start", start)
            start += batch.length
    if start > payload_bytes:
        raise DecodeError(f"entry {index} has a batch outside its own bytes")
    return unpacked


def _command(index: int, packed: replicated_pb2.Command, payload_bytes: int) -> commands.Command:
    kind = packed.WhichOneof("kind")
    if kind is None:
        raise UnknownEntry(f"entry {index} has a command of an unknown kind; install the version the other nodes run")
    command: commands.Command = _PLAN_OF[kind].unpack(getattr(packed, kind))
    for batch in getattr(command, "batches", ()):
        if batch.start < LENGTH.size or batch.start + batch.length > payload_bytes:
            raise DecodeError(f"entry {index} has a batch outside its own bytes")
    return command
