"""Wire format of snapshot messages: `crc32c | header length | protobuf header | raw bytes`, little-endian.

- Peers are untrusted. Every length, count and number is checked before it is used or anything is copied by it. An
  invalid frame raises DecodeError, and no part of it is used.
- The checksum covers the whole frame, which catches corruption in memory or on a link without TLS.
- Keys are state machine keys without the shard prefix, so a peer cannot address keys outside the state it sends.
"""

import struct

import google_crc32c
from google.protobuf.message import DecodeError as ProtobufDecodeError

from tallymq.proto import snapshot_pb2
from tallymq.raftlog.membership import CONFIGURATION_BYTES_MAX
from tallymq.raftlog.raft.messages import Payload
from tallymq.raftlog.settings import FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX, SHARDS_MAX
from tallymq.raftlog.snapshot.messages import (
    Ack,
    BodyChunk,
    BodyReply,
    BodyRequest,
    Chunk,
    Ending,
    Envelope,
    Installed,
    Offer,
    Refused,
    Resume,
    SnapshotMessage,
)
from tallymq.raftlog.transport.codec import DecodeError, check_numbers

FORMAT_VERSION = 1
HEADER_BYTES_MAX = 1 << 20
CHUNK_ITEMS_MAX = 4096
"""Most bodies or pairs in one message."""
KEY_BYTES_MAX = 4096
"""Longest state machine key. Keys consist of topic and group names and a few numbers."""
MEMBER_BYTES_MAX = 128
DIGEST_BYTES = 32

_CRC = struct.Struct("<I")
_LENGTH = struct.Struct("<I")


def encode_snapshot(envelope: Envelope) -> list[Payload]:
    """Return the buffers of one frame's payload."""
    message = envelope.message
    header = snapshot_pb2.SnapshotFrame(
        format_version=FORMAT_VERSION,
        shard=envelope.shard,
        from_member=envelope.from_member,
        to_member=envelope.to_member,
        term=envelope.term,
        attempt=getattr(message, "attempt", 0),
    )
    raw = _fill(header, message)
    packed = header.SerializeToString()
    head = _LENGTH.pack(len(packed)) + packed
    crc = google_crc32c.value(head)
    for chunk in raw:
        crc = google_crc32c.extend(crc, chunk)
    return [_CRC.pack(crc) + head, *raw]


def _fill(header: snapshot_pb2.SnapshotFrame, message: SnapshotMessage) -> list[bytes]:
    """Put a message into the header; return its raw bytes."""
    match message:
        case Offer():
            header.offer.index, header.offer.base_term = message.index, message.base_term
            header.offer.configuration, header.offer.stamped_ms = message.configuration, message.stamped_ms
            header.offer.state_format, header.offer.size_bytes = message.state_format, message.size_bytes
        case Resume():
            header.resume.bodies_after, header.resume.pairs_after = message.bodies_after, message.pairs_after
            header.resume.SetInParent()
        case Chunk():
            return _fill_chunk(header.chunk, message)
        case Ending():
            header.ending.number, header.ending.pairs = message.number, message.pairs
            header.ending.digest = message.digest
        case Ack():
            header.ack.number = message.number
            header.ack.SetInParent()
        case Installed():
            header.installed.index = message.index
        case Refused():
            header.refused.SetInParent()
        case BodyRequest():
            header.body_request.index = message.index
        case BodyReply():
            found = header.body_reply
            found.index, found.entry_term = message.index, message.entry_term
            found.start, found.found = message.start, message.found
            return [message.data]
    return []


def _fill_chunk(header: snapshot_pb2.Chunk, message: Chunk) -> list[bytes]:
    header.number = message.number
    raw: list[bytes] = []
    for body in message.bodies:
        header.bodies.add(
            index=body.index,
            term=body.term,
            start=body.start,
            total_length=body.total_length,
            offset=body.offset,
            length=len(body.data),
            crc32c=body.crc32c,
            damaged=body.damaged,
        )
        raw.append(body.data)
    for key, value in message.pairs:
        header.key_lengths.append(len(key))
        header.value_lengths.append(len(value))
        raw += (key, value)
    return raw


def decode_snapshot(payload: Payload) -> Envelope:
    """Decode one frame's payload. Raises DecodeError for anything that `encode_snapshot` could not have produced."""
    whole = memoryview(payload)
    if len(whole) > FRAME_BYTES_MAX or len(whole) < _CRC.size + _LENGTH.size:
        raise DecodeError(f"invalid snapshot frame size: {len(whole)} bytes")
    (crc,) = _CRC.unpack_from(whole)
    if google_crc32c.value(bytes(whole[_CRC.size :])) != crc:
        raise DecodeError("snapshot frame fails its checksum")
    (length,) = _LENGTH.unpack_from(whole, _CRC.size)
    begin = _CRC.size + _LENGTH.size
    if length > HEADER_BYTES_MAX or begin + length > len(whole):
        raise DecodeError(f"invalid header length {length} in a frame of {len(whole)} bytes")
    try:
        header = snapshot_pb2.SnapshotFrame.FromString(bytes(whole[begin : begin + length]))
    except ProtobufDecodeError as error:
        raise DecodeError("malformed snapshot frame header") from error
    return _envelope(header, whole[begin + length :])


def _envelope(header: snapshot_pb2.SnapshotFrame, raw: memoryview) -> Envelope:
    if header.format_version != FORMAT_VERSION:
        raise DecodeError(f"snapshot format {header.format_version}, this version supports {FORMAT_VERSION}")
    if header.shard >= SHARDS_MAX or max(len(header.from_member), len(header.to_member)) > MEMBER_BYTES_MAX:
        raise DecodeError("invalid shard or member ID in a snapshot frame")
    check_numbers(header.term, header.attempt)
    message = _message(header, raw)
    return Envelope(header.shard, header.from_member, header.to_member, header.term, message)


def _message(header: snapshot_pb2.SnapshotFrame, raw: memoryview) -> SnapshotMessage:
    kind, attempt = header.WhichOneof("kind"), header.attempt
    if kind == "chunk":
        return _chunk(attempt, header.chunk, raw)
    if kind == "body_reply":
        return _body_reply(header.body_reply, raw)
    if len(raw):
        raise DecodeError("unexpected raw bytes after the message")
    if kind == "offer":
        return _offer(attempt, header.offer, header.term)
    if kind == "ending":
        return _ending(attempt, header.ending)
    if kind == "body_request":
        _check_entry(header.body_request.index, 1)
        return BodyRequest(header.body_request.index)
    return _answer(kind, header)


def _answer(kind: str | None, header: snapshot_pb2.SnapshotFrame) -> SnapshotMessage:
    """Decode a follower's reply."""
    attempt = header.attempt
    match kind:
        case "resume":
            check_numbers(header.resume.bodies_after)
            _check_key(len(header.resume.pairs_after))
            return Resume(attempt, header.resume.bodies_after, header.resume.pairs_after)
        case "ack":
            check_numbers(header.ack.number)
            return Ack(attempt, header.ack.number)
        case "installed":
            check_numbers(header.installed.index)
            return Installed(attempt, header.installed.index)
        case "refused":
            return Refused(attempt)
    raise DecodeError("unknown snapshot message type")


def _offer(attempt: int, offer: snapshot_pb2.Offer, term: int) -> Offer:
    _check_entry(offer.index, offer.base_term)
    if offer.base_term > term or attempt == 0:
        raise DecodeError("offer has a later term than its sender's, or no attempt number")
    if len(offer.configuration) > CONFIGURATION_BYTES_MAX:
        raise DecodeError(f"configuration too large: {len(offer.configuration)} bytes")
    check_numbers(offer.stamped_ms, offer.size_bytes)
    return Offer(
        attempt,
        offer.index,
        offer.base_term,
        offer.configuration,
        offer.stamped_ms,
        offer.state_format,
        offer.size_bytes,
    )


def _ending(attempt: int, ending: snapshot_pb2.Ending) -> Ending:
    check_numbers(ending.number, ending.pairs)
    if len(ending.digest) != DIGEST_BYTES or ending.number == 0:
        raise DecodeError("end message lacks a digest or a sequence number")
    return Ending(attempt, ending.number, ending.pairs, ending.digest)


def _chunk(attempt: int, header: snapshot_pb2.Chunk, raw: memoryview) -> Chunk:
    check_numbers(header.number)
    count = len(header.key_lengths)
    if count != len(header.value_lengths) or max(count, len(header.bodies)) > CHUNK_ITEMS_MAX:
        raise DecodeError("too many chunks, or keys without values")
    if header.number == 0 or (count > 0) == (len(header.bodies) > 0):
        raise DecodeError("data message needs a sequence number and either bodies or pairs")
    sizes = [*header.key_lengths, *header.value_lengths, *[body.length for body in header.bodies]]
    if sum(sizes) != len(raw):
        raise DecodeError("chunk lengths do not match the raw bytes")
    if count:
        return Chunk(attempt, header.number, pairs=_pairs(header, raw))
    return Chunk(attempt, header.number, bodies=_bodies(header, raw))


def _pairs(header: snapshot_pb2.Chunk, raw: memoryview) -> tuple[tuple[bytes, bytes], ...]:
    pairs: list[tuple[bytes, bytes]] = []
    at, last = 0, b""
    for key_length, value_length in zip(header.key_lengths, header.value_lengths, strict=True):
        if key_length == 0:
            raise DecodeError("empty key")
        _check_key(key_length)
        key = bytes(raw[at : at + key_length])
        if key <= last:
            raise DecodeError("keys are not in ascending order")
        at += key_length + value_length
        pairs.append((key, bytes(raw[at - value_length : at])))
        last = key
    return tuple(pairs)


def _bodies(header: snapshot_pb2.Chunk, raw: memoryview) -> tuple[BodyChunk, ...]:
    bodies: list[BodyChunk] = []
    at, last = 0, 0
    for body in header.bodies:
        _check_entry(body.index, body.term)
        if body.start + body.total_length > PAYLOAD_BYTES_MAX or body.offset + body.length > body.total_length:
            raise DecodeError("body chunk is out of bounds")
        if body.index <= last or (body.length == 0) != body.damaged:
            raise DecodeError("bodies are not in ascending order, or a chunk has an invalid length")
        bodies.append(
            BodyChunk(
                body.index,
                body.term,
                body.start,
                body.total_length,
                body.offset,
                bytes(raw[at : at + body.length]),
                body.crc32c,
                body.damaged,
            )
        )
        at += body.length
        last = body.index
    return tuple(bodies)


def _body_reply(header: snapshot_pb2.BodyReply, raw: memoryview) -> BodyReply:
    _check_entry(header.index, header.entry_term if header.found else 1)
    if header.start + len(raw) > PAYLOAD_BYTES_MAX or header.found != (len(raw) > 0):
        raise DecodeError("invalid length in a body reply")
    return BodyReply(header.index, header.entry_term, header.start, bytes(raw), header.found)


def _check_entry(index: int, term: int) -> None:
    check_numbers(index, term)
    if index == 0 or term == 0:
        raise DecodeError("entry index or term is 0")


def _check_key(length: int) -> None:
    if length > KEY_BYTES_MAX:
        raise DecodeError(f"key too long: {length} bytes")
