"""What a sampled stack is at: the stages of a frame's way."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence

STAGES = (
    "gRPC in and out",
    "decode and check",
    "propose",
    "peer send",
    "peer receive",
    "log",
    "apply",
    "reply",
    "consensus",
    "loop and rest",
)
"""In the order of the way; consensus is what the Raft library and our part of it reckon, once for a round."""
WAITING = re.compile(
    r"epoll_p?wait|acquire_lock|_queue_SimpleQueue_get|cond_(timed)?wait|futex|poll\b.*libc|fdatasync|nanosleep"
)
"""What a thread is in that waits for work or for the disk: it takes no CPU."""
LEAVES_LOOKED_AT = 3
SERVICE, RAFTLOG = r"\(tallymq/service/", r"\(tallymq/raftlog/"
# The first that fits a frame decides; a function that serves one stage stands before its file, which serves another.
PLACES: Sequence[tuple[str, re.Pattern[str]]] = tuple(
    (stage, re.compile(pattern))
    for stage, pattern in (
        ("reply", rf"(_finish|_reply) {SERVICE}fronts/native/produce|_answer {RAFTLOG}node/shard\."),
        ("gRPC in and out", rf"cygrpc|grpc/aio|{SERVICE}fronts/grpc/(calls|accepting)"),
        ("gRPC in and out", rf"(_read|_write|run) {SERVICE}fronts/native/produce"),
        ("decode and check", rf"{SERVICE}(fronts/|core/(produce/|broker|validation))"),
        ("propose", rf"{RAFTLOG}apply/(proposals|timestamps)|(propose|gather|_append|_encode) {RAFTLOG}node/shard\."),
        ("peer send", rf"(_flush|_flush_soon|send|put|take) {RAFTLOG}(transport/(links|connection|framing)|node/host)"),
        ("peer send", rf"SSLProtocol__(process_outgoing|do_write|write_appdata)|replicate {RAFTLOG}"),
        ("apply", rf"{RAFTLOG}(apply/replica|storage/(rocks|store|keys)|node/shard_builder)|\(tallymq/txn/"),
        ("apply", rf"_apply_entr(y|ies) {RAFTLOG}raft/"),
        ("log", rf"{RAFTLOG}(wal/|storage/(disk|locations)|raft/journal|node/worker)"),
        ("log", rf"(_write|_synced|_seal) {RAFTLOG}node/group_commit"),
        ("peer receive", rf"{RAFTLOG}transport/framing|peer_frames {RAFTLOG}node/host"),
        ("peer receive", rf"(buffer_updated|get_buffer|received) {RAFTLOG}transport/"),
        ("peer receive", r"SSLProtocol_+(buffer_updated|do_read)|uv__read|decode_addressed"),
        ("consensus", rf"{RAFTLOG}(raft/|membership|node/(group_commit|shard|members))"),
    )
)


def is_waiting(stack: Sequence[str]) -> bool:
    """Tell whether the thread only waits, by its innermost frames (the last of the list)."""
    return any(WAITING.search(frame) for frame in stack[-LEAVES_LOOKED_AT:])


def stage_of(stack: Sequence[str]) -> str:
    """Return the stage: that of the innermost frame that belongs to one."""
    for frame in reversed(stack):
        for stage, pattern in PLACES:
            if pattern.search(frame):
                return stage
    return "loop and rest"


def count(lines: Iterable[str]) -> Counter[str]:
    """Return the samples of each stage, of lines as py-spy writes them raw: `frame;frame;frame NUMBER`."""
    found: Counter[str] = Counter()
    for line in lines:
        text, _, number = line.rstrip("\n").rpartition(" ")
        stack = text.split(";")
        if number.isdecimal() and not is_waiting(stack):
            found[stage_of(stack)] += int(number)
    return found
