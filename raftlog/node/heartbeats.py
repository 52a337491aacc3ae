"""Merged heartbeats: one frame per peer for all idle shards, in place of one Raft message per shard.

A follower is *idle* if it has synced the leader's whole log and knows that the log is committed. A heartbeat then only
tells the follower that the leader is still there.

- Timers are unchanged. Each shard is listed at every heartbeat interval, and each listed follower restarts its own
  election timer, so a failed leader is noticed as soon as with separate messages.
- A merged heartbeat changes no term, log or commit index, and its reply counts only for check-quorum. Loss, duplication
  and reordering are as harmless as for any heartbeat.
- A follower that is not in exactly the listed state, or has something to report, declines. The leader then sends it an
  ordinary heartbeat at once.

Letting idle shards go quiet would save more, but needs a second failure detector.
"""

from collections.abc import Callable, Mapping

from google.protobuf.message import DecodeError as ProtobufDecodeError

from tallymq.proto.raft_pb2 import Heartbeats
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.transport.codec import NUMBER_MAX, DecodeError


class MergedHeartbeats:
    """Collects, sends and answers one node's merged heartbeats. It does no I/O.

    Args:
        shards: The node's Raft groups by shard number.
        send: Sends a frame to a node. It may drop the frame.
        call_soon: Runs a function once the shards that are due have been ticked.
        wake: Reports that a shard's deadline may have changed.
        clock_ms: The wall clock, which is reported to the leaders.
    """

    def __init__(
        self,
        shards: Mapping[int, Consensus],
        send: Callable[[str, bytes], None],
        call_soon: Callable[[Callable[[], None]], object],
        wake: Callable[[int], None],
        clock_ms: Callable[[], int],
    ) -> None:
        self._shards = shards
        self._send = send
        self._call_soon = call_soon
        self._wake = wake
        self._clock_ms = clock_ms
        # Term and index by node and shard.
        self._queued: dict[str, dict[int, tuple[int, int]]] = {}

    def add(self, node: str, shard: int, term: int, index: int) -> None:
        """Queue a shard's heartbeat for the next frame to `node`."""
        if not self._queued:
            self._call_soon(self._flush)
        self._queued.setdefault(node, {})[shard] = (term, index)

    def _flush(self) -> None:
        queued, self._queued = self._queued, {}
        for node, shards in queued.items():
            terms, indexes = zip(*shards.values(), strict=True)
            self._send(node, Heartbeats(shards=list(shards), terms=terms, indexes=indexes).SerializeToString())

    def _decode(self, payload: bytes | memoryview) -> Heartbeats:
        try:
            frame = Heartbeats.FromString(bytes(payload))
        except ProtobufDecodeError as error:
            raise DecodeError("malformed heartbeats") from error
        if not len(frame.shards) == len(frame.terms) == len(frame.indexes) <= len(self._shards):
            raise DecodeError("too many heartbeats, or unequal numbers of shards, terms and indexes")
        if not self._shards.keys() >= set(frame.shards):
            raise DecodeError("a heartbeat for an unknown shard")
        if frame.clock_ms > NUMBER_MAX:
            raise DecodeError(f"clock out of range: {frame.clock_ms}")
        return frame

    def received(self, node: str, payload: bytes | memoryview) -> None:
        """Answer the heartbeats of `node`, or pass its reply to the shards. Raises DecodeError before any change."""
        frame = self._decode(payload)
        listed = zip(frame.shards, frame.terms, frame.indexes, strict=True)
        if frame.is_reply:
            declined, clock_ms = set(frame.declined), frame.clock_ms
            for shard, term, index in listed:
                self._shards[shard].merged_heartbeat_answered(
                    node, term, index, clock_ms, accepted=shard not in declined
                )
            return
        for shard, term, index in listed:
            if self._shards[shard].accept_merged_heartbeat(node, term, index):
                self._wake(shard)
            else:
                frame.declined.append(shard)
        frame.is_reply, frame.clock_ms = True, self._clock_ms()
        self._send(node, frame.SerializeToString())
