"""The commands of state machine scenario files, one per line.

frame      publish 1:7 pay/0*3 pay/1*2@5s,0s [deadline=60s] [queues=2] [group=G] [principal=P] [crc=N]
           (instance:sequence, then topic/queue*records, with delivery times after @); prepare the same, [check=6s];
           pay/0*3#2,4,2 on a topic that is ordered by key: the hash of each record's key; pay/0*3!909: priorities
           publish or coordinate with request=ID [content=a] [window=1h]: a frame with a request id
           cancel-delayed 1:7:0 (instance:sequence:position)
decision   decide 3.0 1:7 commit=0,2 rollback=1 + 3.1 1:7 commit=all [group=G] [principal=P] [by=call]
           (Raft index.batch, instance:sequence)
multishard coordinate 1:7 pay/0*3 pay/1*2 to=1.3.0,2.5.1 (then as prepare; shard.index.batch of each participant)
           take-part 1:8 pay/0*3 of=4.1:7 [until=60s] (shard.instance:sequence of the coordinator)
           inquire 1.3.0 of=4.1:7 [until=60s] [group=G] [principal=P]
           resolve 3.0 of=4.1:7 commit|rollback [group=G] [principal=P]; confirm 9.0 of=1.3.0,2.5.1
lease      lease G pay/0 [consumer=1] [records=100] [bytes=100000] [lease=30s] [latest] [refund]
           with scanned=0-9 [match=2,5] [version=N] [id=1]: the leader has evaluated a filter on those offsets
           join-group G pay queues=0,1 [id=1] [latest]
range      acknowledge G pay/0 2:5-7 3:9-9 (token:first-last); nack, extend the same [delay=] [reason=] [dead] [lease=]
           [begin]; release the same
dead       redrive G pay/0 0,2 [run=1] (offsets; 0,2#4,6 with key hashes); discard-dead G pay/0 0,2
queue      ensure pay/0 [id=1] [queues=2] [keep=7d] [metadata=0] [ordered]; drop pay/0 [id=1] [limit=100] [metadata=0]
           (limit 0 only marks the queue; metadata is the proposer's applied index of the metadata shard)
           trim pay/0 to=5 [id=1] [limit=100]; ensure also takes [paused]
           ensure also takes [priority] [grown=4] [groups=G,H]; update-topic pay [id=1] [shards=0,1,0,1] [keep=1d]
group      group G [attempts=3] [lease=30s] [backoff=1s..8s] [new] [deletion=N]; delete-group G
           policy G pay [attempts=3] [lease=0s] [backoff=1s..8s] [remove]; group G policies=pay,mail (1 attempt each)
           options G [topic=pay] [paused=1] [expires_after_ms=N]; group G options=VERSION [paused] (a shard's copy)
           expire-group G [keep=1h]
           drop-group G deletion=N [limit=100] (the metadata shard's entry that deleted it)
reset      begin-reset G pay request=ID [id=1]; end-reset G pay ago=0s (when it began)
           reset G pay/0 to=5 reset=1 [reapply] [id=1] [deletion=0] [limit=100]
           lease and join-group take [since=5s]: a start time that long ago
topic      confirm-delete pay [id=1] deletion=N (the entry that began it)
node       put-node n1 [zone=a] [at=n1]; add-node n4 [token=secret] [lifetime=60s] [zone=a]
           join n4 [token=secret] [key=k4] [at=n4]; remove-node n1; replace-node n1 n4 (then as add-node)
operation  cancel N; end N done|cancelled|failed [text=why] (the entry that began it)
"""

import shlex
from collections.abc import Callable

from msgspec.structs import astuple

from tallymq.txn.model import bits
from tallymq.txn.model.commands import (
    Acknowledge,
    Barrier,
    BeginAdd,
    BeginRemove,
    BeginReplace,
    BeginReset,
    CancelDelayed,
    CancelOperation,
    CheckSent,
    Command,
    Confirm,
    Confirmation,
    ConfirmDelete,
    CreateTopic,
    Decide,
    Decision,
    DeleteGroup,
    DeleteTopic,
    DiscardDeadLetters,
    DropDeadLetters,
    DropGroup,
    DropQueue,
    EndOperation,
    EndReset,
    EnsureQueue,
    Expire,
    ExpireGroup,
    Extend,
    FilteredLease,
    Inquire,
    Join,
    JoinGroup,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    PrepareCoordinator,
    PrepareEach,
    PrepareOnce,
    PrepareParticipant,
    Publish,
    PublishEach,
    PublishOnce,
    PutGroup,
    PutNode,
    PutTopicPolicy,
    Question,
    RaiseVersion,
    RecordChecks,
    RedriveDeadLetters,
    Release,
    RemoveTopic,
    ResetQueue,
    Resolution,
    Resolve,
    TrimQueue,
    UndeleteTopic,
    UpdateGroup,
    UpdateTopic,
)
from tallymq.txn.model.types import (
    Batch,
    Coordinator,
    GroupOptions,
    Identity,
    OperationStage,
    Participant,
    QueueTarget,
    Request,
    Reset,
    TopicOptions,
    TopicPolicy,
)

UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def duration_ms(text: str) -> int:
    """Milliseconds of "5s", "-1ms" or "40d"."""
    digits = text.rstrip("dhms")
    return int(digits) * UNITS[text[len(digits) :]]


class Words:
    """The arguments of one line: positional ones in order, and named ones."""

    def __init__(self, line: str, now_ms: int) -> None:
        words = shlex.split(line)
        self.verb = words[0]
        self.alone = [word for word in words[1:] if "=" not in word]
        self.named = dict(word.split("=", 1) for word in words[1:] if "=" in word)
        self.now_ms = now_ms
        self.line = line

    def ms(self, name: str, default: str) -> int:
        return duration_ms(self.named.get(name, default))

    def number(self, name: str, default: int) -> int:
        return int(self.named.get(name, default))


def place(text: str) -> tuple[str, int]:
    """Topic and queue of "pay/0"."""
    topic, _, queue = text.rpartition("/")
    return topic, int(queue)


def pair(text: str, mark: str) -> tuple[int, int]:
    """Parse two numbers separated by `mark`."""
    first, second = text.split(mark)
    return int(first), int(second)


def bit_set(text: str) -> int:
    """Parse a bit set such as "0,2". "all" means the first three bits, as most scenarios send three records."""
    return 0b111 if text == "all" else sum(1 << int(bit) for bit in text.split(",") if bit)


def _batch(words: Words, text: str) -> Batch:
    text, _, priorities = text.partition("!")
    rest, _, hashes = text.partition("#")
    what, _, times = rest.partition("@")
    where, _, count = what.partition("*")
    topic, queue = place(where)
    due_ms = tuple(words.now_ms + duration_ms(time) for time in times.split(",")) if times else ()
    return Batch(
        topic=topic,
        queue=queue,
        queue_count=words.number("queues", 2),
        count=int(count),
        start=0,
        length=100 * int(count),
        crc32c=words.number("crc", 1),
        delivery_times_ms=due_ms,
        key_hashes=tuple(int(key_hash) for key_hash in hashes.split(",")) if hashes else (),
        priorities=bytes(map(int, priorities)),
    )


def _identity(words: Words) -> Identity:
    return Identity(*pair(words.alone[0], ":"), words.now_ms + words.ms("deadline", "60s"))


def _who(words: Words) -> tuple[str, str]:
    return words.named.get("group", "tellers"), words.named.get("principal", "lilei")


def _request(words: Words) -> Request:
    return Request(words.named["request"], words.named.get("content", "a").encode(), words.ms("window", "1h"))


def _requests(words: Words) -> tuple[Request, ...]:
    content, window_ms = words.named.get("content", "a").encode(), words.ms("window", "1h")
    return tuple(Request(each, content, window_ms) for each in words.named["requests"].split(","))


def _publish(words: Words) -> Command:
    fields = (_identity(words), *_who(words), tuple(_batch(words, text) for text in words.alone[1:]))
    if "requests" in words.named:
        return PublishEach(*fields, _requests(words))
    return PublishOnce(*fields, _request(words)) if "request" in words.named else Publish(*fields)


def _prepare(words: Words) -> Command:
    batches = tuple(_batch(words, text) for text in words.alone[1:])
    fields = (_identity(words), *_who(words), batches, words.ms("check", "6s"))
    return PrepareEach(*fields, _requests(words)) if "requests" in words.named else Prepare(*fields)


def _participant(text: str) -> Participant:
    shard, index, batch = (int(part) for part in text.split("."))
    return Participant(shard, index, batch)


def _participants(text: str) -> tuple[Participant, ...]:
    return tuple(_participant(part) for part in text.split(",") if part)


def _coordinator(words: Words) -> Coordinator:
    shard, _, name = words.named["of"].partition(".")
    return Coordinator(int(shard), *pair(name, ":"), words.now_ms + words.ms("until", "60s"))


def _coordinate(words: Words) -> Command:
    batches = tuple(_batch(words, text) for text in words.alone[1:])
    listed = _participants(words.named.get("to", ""))
    fields = (_identity(words), *_who(words), batches, words.ms("check", "6s"), listed)
    return PrepareOnce(*fields, _request(words)) if "request" in words.named else PrepareCoordinator(*fields)


def _take_part(words: Words) -> Command:
    batches = tuple(_batch(words, text) for text in words.alone[1:])
    return PrepareParticipant(_identity(words), *_who(words), batches, words.ms("check", "6s"), _coordinator(words))


def _inquire(words: Words) -> Command:
    asked = (_participant(text) for text in words.alone)
    return Inquire(tuple(Question(one, _coordinator(words), *_who(words)) for one in asked))


def _resolve(words: Words) -> Command:
    halves = (pair(text, ".") for text in words.alone if "." in text)
    commit = "commit" in words.alone
    return Resolve(tuple(Resolution(*half, _coordinator(words), *_who(words), commit) for half in halves))


def _confirm(words: Words) -> Command:
    listed = _participants(words.named["of"])
    return Confirm(tuple(Confirmation(*pair(words.alone[0], "."), one) for one in listed))


def _decide(words: Words) -> Command:
    decisions = []
    for part in words.line.removeprefix("decide ").split(" + "):
        one = Words(f"decision {part}", words.now_ms)
        asked = (bit_set(one.named.get("commit", "")), bit_set(one.named.get("rollback", "")))
        decisions.append(Decision(*pair(one.alone[0], "."), *pair(one.alone[1], ":"), *asked))
    return Decide(*_who(words), words.named.get("by", "call").replace("_", " "), tuple(decisions))


def _checks(words: Words) -> Command:
    next_ms, counted = words.now_ms + words.ms("next", "12s"), "uncounted" not in words.alone
    halves = [pair(text, ".") for text in words.alone if "." in text]
    asked, answered = words.named.get("asked", ""), "answered" in words.alone
    return RecordChecks(tuple(CheckSent(index, batch, next_ms, counted, asked, answered) for index, batch in halves))


def _lease(words: Words) -> Command:
    plain = _plain_lease(words)
    if "scanned" not in words.named:
        return plain
    first, last = pair(words.named["scanned"], "-")
    matching = bits.of(int(each) - first for each in words.named.get("match", "").split(",") if each)
    count = last - first + 1
    skipped = bits.pack(bits.full(count) ^ matching)
    return FilteredLease(*astuple(plain), words.number("id", 1), words.number("version", 0), first, count, skipped)


def _plain_lease(words: Words) -> Lease:
    return Lease(
        words.alone[0],
        *place(words.alone[1]),
        consumer=words.number("consumer", 1),
        records_max=words.number("records", 100),
        record_bytes_max=words.number("bytes", 100_000),
        lease_ms=words.ms("lease", "0s"),
        start_at_latest="latest" in words.alone,
        key_records_max=words.number("key", 0),
        refund_expired="refund" in words.alone,
        start_at_ms=_since(words),
        no_backoff="no-backoff" in words.alone,
    )


def _ranges(words: Words) -> tuple[LeasedRange, ...]:
    topic, queue = place(words.alone[1])
    ranges = []
    for text in words.alone[2:]:
        if ":" in text:
            lease, offsets = text.split(":")
            first, last = pair(offsets, "-")
            ranges.append(LeasedRange(topic, queue, int(lease), first, last - first + 1))
    return tuple(ranges)


def _nack(words: Words) -> Command:
    reason, dead = words.named.get("reason", ""), "dead" in words.alone
    return NegativeAcknowledge(words.alone[0], _ranges(words), words.ms("delay", "0s"), reason, dead)


def _put_group(words: Words) -> Command:
    low, high = words.named.get("backoff", "1s..8s").split("..")
    times = (words.ms("lease", "30s"), duration_ms(low), duration_ms(high))
    is_new_only, deletion = "new" in words.alone, words.number("deletion", 0)
    policies = tuple(TopicPolicy(topic, 1, 0, 0, 0) for topic in words.named.get("policies", "").split(",") if topic)
    attempts = words.number("attempts", 3)
    options = ((GroupOptions(paused=True),) if "paused" in words.alone else (), words.number("options", 0))
    sets_policies = "policies" in words.named
    return PutGroup(words.alone[0], attempts, *times, is_new_only, deletion, sets_policies, policies, *options)


def _options(words: Words) -> Command:
    kinds = {name: type(getattr(GroupOptions(), name)) for name in words.named}
    given = {name: text if kinds[name] is str else kinds[name](int(text)) for name, text in words.named.items()}
    return UpdateGroup(words.alone[0], GroupOptions(**given), tuple(name for name in given if name != "topic"))


def _policy(words: Words) -> Command:
    backoff = map(duration_ms, words.named.get("backoff", "1s..8s").split(".."))
    policy = TopicPolicy(words.alone[1], words.number("attempts", 3), words.ms("lease", "0s"), *backoff)
    return PutTopicPolicy(words.alone[0], policy, remove="remove" in words.alone)


def _join_group(words: Words) -> Command:
    queues = tuple(int(queue) for queue in words.named["queues"].split(","))
    return JoinGroup(
        words.alone[0], words.alone[1], words.number("id", 1), queues, "latest" in words.alone, _since(words)
    )


def _since(words: Words) -> int:
    return words.now_ms - words.ms("since", "0s") if "since" in words.named else 0


def _begin_reset(words: Words) -> Command:
    reset = Reset(words.alone[1], "earliest", "han", words.named["request"], False, 0, 0)
    return BeginReset(words.alone[0], words.number("id", 1), reset, (QueueTarget(0, 0),))


def _reset(words: Words) -> Command:
    topic, queue = place(words.alone[1])
    target = (topic, words.number("id", 1), queue, words.number("to", 0))
    how = (words.number("reset", 1), "reapply" in words.alone, words.number("limit", 100))
    return ResetQueue(words.alone[0], words.number("deletion", 0), *target, *how)


def _ensure(words: Words) -> Command:
    topic, queue = place(words.alone[0])
    retention = (words.ms("keep", "7d"), words.number("bytes", 0))
    return EnsureQueue(
        topic,
        words.number("id", 1),
        queue,
        words.number("queues", 2),
        *retention,
        words.number("metadata", 0),
        ordered_by_key="ordered" in words.alone,
        options=TopicOptions(paused="paused" in words.alone, priority="priority" in words.alone),
        grown_count=words.number("grown", 0),
        groups=tuple(filter(None, words.named.get("groups", "").split(","))),
    )


def _drop(words: Words) -> Command:
    topic, queue = place(words.alone[0])
    limit, metadata_index = words.number("limit", 100), words.number("metadata", 0)
    return DropQueue(topic, words.number("id", 1), queue, limit, metadata_index)


def _trim(words: Words) -> Command:
    topic, queue = place(words.alone[0])
    return TrimQueue(topic, words.number("id", 1), queue, words.number("to", 0), words.number("limit", 100))


def _drop_dead(words: Words) -> Command:
    topic, queue = place(words.alone[1])
    until_ms = words.now_ms - words.ms("older", "0s")
    return DropDeadLetters(words.alone[0], topic, words.number("id", 1), queue, until_ms, words.number("limit", 100))


def _dead_letters(words: Words) -> Command:
    topic, queue = place(words.alone[1])
    offsets, _, hashes = words.alone[2].partition("#")
    fields = (words.alone[0], topic, words.number("id", 1), queue, tuple(map(int, offsets.split(","))))
    if words.verb == "discard-dead":
        return DiscardDeadLetters(*fields)
    return RedriveDeadLetters(*fields, tuple(map(int, hashes.split(","))) if hashes else (), words.number("run", 1))


def _create(words: Words) -> Command:
    shards = tuple(int(shard) for shard in words.named["shards"].split(","))
    return CreateTopic(words.alone[0], shards, words.ms("keep", "7d"), 0, "ordered" in words.alone)


def _update(words: Words) -> Command:
    shards = tuple(int(shard) for shard in words.named.get("shards", "").split(",") if shard)
    changed = tuple(
        field for word, field in (("shards", "queue_shards"), ("keep", "retention_ms")) if word in words.named
    )
    return UpdateTopic(words.alone[0], words.number("id", 1), changed, shards, words.ms("keep", "0s"))


def _address(words: Words) -> tuple[str, str, int]:
    host = words.named.get("at", words.alone[0])
    return f"{host}:7070", host, 7071


def _token(words: Words) -> tuple[str, bytes, int]:
    digest = words.named.get("token", "secret").encode()
    return words.named.get("zone", "a"), digest, words.now_ms + words.ms("lifetime", "60s")


def _put_node(words: Words) -> Command:
    return PutNode(words.alone[0], *_address(words), words.named.get("zone", "a"))


def _join(words: Words) -> Command:
    digest, key = words.named.get("token", "secret").encode(), words.named.get("key", "k4").encode()
    return Join(words.alone[0], digest, key, *_address(words))


def _end(words: Words) -> Command:
    outcome = OperationStage[words.alone[1].upper()]
    return EndOperation(int(words.alone[0]), outcome, words.named.get("text", ""))


def message_id(text: str) -> bytes:
    """The id of "instance:sequence:position"."""
    instance, sequence, position = (int(part) for part in text.split(":"))
    return instance.to_bytes(8, "big") + sequence.to_bytes(4, "big") + position.to_bytes(4, "big")


VERBS: dict[str, Callable[[Words], Command]] = {
    "barrier": lambda words: Barrier(),
    "publish": _publish,
    "prepare": _prepare,
    "cancel-delayed": lambda words: CancelDelayed(message_id(words.alone[0])),
    "coordinate": _coordinate,
    "take-part": _take_part,
    "inquire": _inquire,
    "resolve": _resolve,
    "confirm": _confirm,
    "raise-rules": lambda words: RaiseVersion(int(words.alone[0])),
    "decide": _decide,
    "checks": _checks,
    "lease": _lease,
    "acknowledge": lambda words: Acknowledge(words.alone[0], _ranges(words)),
    "nack": _nack,
    "extend": lambda words: Extend(words.alone[0], _ranges(words), words.ms("lease", "0s"), "begin" in words.alone),
    "release": lambda words: Release(words.alone[0], _ranges(words)),
    "join-group": _join_group,
    "policy": _policy,
    "options": _options,
    "begin-reset": _begin_reset,
    "end-reset": lambda words: EndReset(words.alone[0], words.alone[1], words.now_ms - words.ms("ago", "0s")),
    "reset": _reset,
    "expire-group": lambda words: ExpireGroup(words.alone[0], words.now_ms + words.ms("keep", "0s")),
    "expire": lambda words: Expire(words.number("limit", 100)),
    "group": _put_group,
    "delete-group": lambda words: DeleteGroup(words.alone[0]),
    "drop-group": lambda words: DropGroup(words.alone[0], words.number("deletion", 0), words.number("limit", 100)),
    "ensure": _ensure,
    "drop": _drop,
    "drop-dead": _drop_dead,
    "discard-dead": _dead_letters,
    "redrive": _dead_letters,
    "trim": _trim,
    "create-topic": _create,
    "update-topic": _update,
    "delete-topic": lambda words: DeleteTopic(words.alone[0]),
    "undelete-topic": lambda words: UndeleteTopic(words.alone[0], words.number("id", 1)),
    "confirm-delete": lambda words: ConfirmDelete(words.alone[0], words.number("id", 1), words.number("deletion", 0)),
    "remove-topic": lambda words: RemoveTopic(words.alone[0], words.number("id", 1)),
    "put-node": _put_node,
    "add-node": lambda words: BeginAdd(words.alone[0], *_token(words), "han"),
    "join": _join,
    "remove-node": lambda words: BeginRemove(words.alone[0], "han"),
    "replace-node": lambda words: BeginReplace(words.alone[0], words.alone[1], *_token(words), "han"),
    "cancel": lambda words: CancelOperation(int(words.alone[0]), "han"),
    "end": _end,
}
"""The parser of each command."""
