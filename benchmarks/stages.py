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
        ("reply", rf"(_finish|_reply) {SERVICE}produce|_answer {RAFTLOG}host_shard"),
        ("gRPC in and out", rf"cygrpc|grpc/aio|{SERVICE}(calls|entrance)|(_read|_write|run) {SERVICE}produce"),
        ("decode and check", rf"{SERVICE}(produce|frames|fields|batches|validation|messaging)"),
        ("propose", rf"{RAFTLOG}(proposals|stamps)|(propose|gather|_append|_encode) {RAFTLOG}host_shard"),
        ("peer send", rf"(_flush|_flush_soon|send|put|take) {RAFTLOG}(links|links_connection|framing|host)\."),
        ("peer send", rf"SSLProtocol__(process_outgoing|do_write|write_appdata)|replicate {RAFTLOG}"),
        ("apply", rf"{RAFTLOG}(replica|rocks|store|keys|host_shards)|_apply_entr(y|ies) {RAFTLOG}raft/|\(tallymq/txn/"),
        ("log", rf"{RAFTLOG}(log|segments|records|disk|raft/journal|locations|host_worker)"),
        ("log", rf"(_write|_synced|_seal) {RAFTLOG}host_rounds"),
        ("peer receive", rf"{RAFTLOG}framing|(buffer_updated|get_buffer|received|peer_frames) {RAFTLOG}(links|host)"),
        ("peer receive", r"SSLProtocol_+(buffer_updated|do_read)|uv__read|decode_addressed"),
        ("consensus", rf"{RAFTLOG}(raft/|membership|host_rounds|host_shard|host_members)"),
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
