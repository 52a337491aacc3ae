"""Classify sampled stacks by the stage of frame processing that they belong to."""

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
"""In processing order. "consensus" is Raft's own computation, done once per group commit."""
WAITING = re.compile(
    r"epoll_p?wait|acquire_lock|_queue_SimpleQueue_get|cond_(timed)?wait|futex|poll\b.*libc|fdatasync|nanosleep"
)
"""Matches the frames of a thread that is blocked on work or the disk and uses no CPU."""
LEAVES_LOOKED_AT = 3
SERVICE, RAFTLOG = r"\(tallymq/service/", r"\(tallymq/raftlog/"
# The first matching pattern wins, so a function's pattern must precede its file's if their stages differ.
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
    """Return the stage of the innermost frame that has one."""
    for frame in reversed(stack):
        for stage, pattern in PLACES:
            if pattern.search(frame):
                return stage
    return "loop and rest"


def count(lines: Iterable[str]) -> Counter[str]:
    """Count the samples per stage in py-spy's raw format: `frame;frame;frame NUMBER`."""
    found: Counter[str] = Counter()
    for line in lines:
        text, _, number = line.rstrip("\n").rpartition(" ")
        stack = text.split(";")
        if number.isdecimal() and not is_waiting(stack):
            found[stage_of(stack)] += int(number)
    return found
