"""The output format of state machine scenarios, with times relative to the start."""

from tallymq.txn.consumption.retry import REFUND_DUE_MS
from tallymq.txn.model.answers import (
    DeadLetterInfo,
    GroupQueueInfo,
    HalfInfo,
    MessageInfo,
    NodeInfo,
    OperationInfo,
    QueueInfo,
)
from tallymq.txn.model.bits import spans
from tallymq.txn.model.outcomes import (
    Answers,
    Cancelled,
    DeadLettersDropped,
    DeadLettersRemoved,
    Decided,
    DecisionOutcome,
    Done,
    Expired,
    GroupDropped,
    Leased,
    LeasedSpan,
    OperationBegun,
    Prepared,
    QueueDropped,
    QueueTrimmed,
    RangesDone,
    Rejection,
    RequestRepeated,
    Resolved,
    Result,
    Stored,
    TopicCreated,
)
from tallymq.txn.model.types import (
    ChecksDue,
    CrossShardDue,
    Effect,
    GroupChanged,
    MetadataChanged,
    QueueGrew,
    Role,
    TimersDue,
)

START_MS = 1_000_000


def clock(time_ms: int) -> str:
    """Format a time relative to the start, or "never" for 0."""
    if time_ms == 0:
        return "never"
    if time_ms == REFUND_DUE_MS:
        return "at once"
    ms = time_ms - START_MS
    return f"+{ms // 1000}s" if ms % 1000 == 0 else f"+{ms}ms"


def bit_text(bits: int) -> str:
    """A set of bits as "0-2,5"; "-" if empty."""
    texts = [f"{first}-{first + count - 1}" if count > 1 else f"{first}" for first, count in spans(bits)]
    return ",".join(texts) or "-"


def result_lines(result: Result) -> list[str]:
    """Format the result of one command."""
    if isinstance(result, Rejection):
        return [f"refused {result.value}"]
    if isinstance(result, Done):
        return ["done"]
    if isinstance(result, Stored):
        again = " (repeated)" if result.repeated else ""
        return [f"stored queue {b.queue}: {b.visible_count} from {b.first_offset}{again}" for b in result.batches]
    if isinstance(result, Prepared):
        again = " (repeated)" if result.repeated else ""
        return [
            f"prepared {b.index}.{b.batch} queue {b.queue}: {b.count} from position {b.first_position}{again}"
            for b in result.batches
        ]
    if isinstance(result, RequestRepeated):
        name = f"{result.identity.instance}:{result.identity.sequence}"
        record = f" record {result.record}" if result.record else ""
        return [f"as {name}{record}: {line}" for line in result_lines(result.result)]
    if isinstance(result, Decided):
        return [_outcome(outcome) for outcome in result.outcomes]
    if isinstance(result, Leased):
        lease = "token" if result.ordered_by_key else "lease"
        lines = [in_flight_line(span, lease) for span in result.spans] or ["nothing to lease"]
        return lines + ([f"next due {clock(result.next_due_ms)}"] if result.next_due_ms else [])
    if isinstance(result, Answers):
        return [state.name.lower().replace("_", " ") for state in result.states]
    if isinstance(result, RangesDone | Resolved):
        return ["done" if refusal is None else f"refused {refusal.value}" for refusal in result.results]
    return [_other(result)]


def _other(
    result: DeadLettersRemoved
    | Cancelled
    | Expired
    | TopicCreated
    | QueueDropped
    | GroupDropped
    | DeadLettersDropped
    | QueueTrimmed
    | OperationBegun,
) -> str:
    if isinstance(result, Cancelled):
        return f"cancelled for {clock(result.due_ms)}" + (" (repeated)" if result.repeated else "")
    if isinstance(result, DeadLettersRemoved):
        return f"{result.count} removed"
    if isinstance(result, Expired):
        return f"handled {result.handled}, next {clock(result.next_due_ms)}"
    if isinstance(result, TopicCreated):
        return f"topic {result.topic_id}" + (" (repeated)" if result.repeated else "")
    if isinstance(result, QueueTrimmed):
        return f"begins at {result.first_offset}, {result.removed} batches went, held from {result.held_offset}"
    if isinstance(result, DeadLettersDropped):
        return f"{result.dropped} dropped, {result.left} left" + ("" if result.complete else ", not all that may go")
    if isinstance(result, OperationBegun):
        return f"operation {result.operation}"
    return "dropped" if result.complete else "not all dropped yet"


def _outcome(outcome: DecisionOutcome) -> str:
    if outcome.refusal is not None:
        return f"refused {outcome.refusal.value}"
    texts = []
    if outcome.already_committed:
        texts.append(f"already committed {bit_text(outcome.already_committed)}")
    if outcome.already_rolled_back:
        texts.append(f"already rolled back {bit_text(outcome.already_rolled_back)}")
    return ", ".join(texts) or "as asked"


def in_flight_line(span: LeasedSpan, lease: str = "lease") -> str:
    """Format a leased or browsed range. `lease` labels its number: "token" if that also fences its keys."""
    held = f" attempt {span.attempt} {lease} {span.lease} until {clock(span.lease_until_ms)}" if span.lease else ""
    held += " suspect" if span.suspect else ""
    held += f" epoch {span.replay_epoch}" if span.replay_epoch else ""
    reference = span.reference
    where = f"{span.instance}:{span.sequence} in {reference.index}.{reference.batch}"
    last = span.first_offset + span.count - 1
    return f"offsets {span.first_offset}-{last}{held}: records {bit_text(span.selected)} of {where}"


def notice_line(effect: Effect) -> str:
    """Format one notification from the state machine."""
    if isinstance(effect, QueueGrew):
        return f"! {effect.topic}/{effect.queue} has more" + (f" for {effect.group}" if effect.group else "")
    if isinstance(effect, GroupChanged):
        return f"! options of {effect.group} changed"
    if isinstance(effect, ChecksDue):
        return f"! check due {clock(effect.due_ms)}"
    if isinstance(effect, CrossShardDue):
        return f"! cross-shard due {clock(effect.due_ms)}"
    if isinstance(effect, TimersDue):
        return f"! timer due {clock(effect.due_ms)}"
    assert isinstance(effect, MetadataChanged)
    return "! metadata changed"


def half_lines(half: HalfInfo) -> list[str]:
    """Format a half batch and its decisions."""
    states = (
        f"in doubt {bit_text(half.in_doubt)}, committed {bit_text(half.committed)}, "
        f"rolled back {bit_text(half.rolled_back)}"
    )
    owner = f"{half.producer_group}/{half.principal}"
    lines = [
        f"{half.index}.{half.batch} {half.instance}:{half.sequence} for {half.topic}/{half.queue} by {owner}: {states}",
        f"  prepared {clock(half.prepared_ms)}, checks {half.checks}, next check {clock(half.next_check_ms)}",
    ]
    if half.role is not Role.ALONE:
        named = half.coordinator
        of = f" of {named.shard}.{named.instance}:{named.sequence}" if named is not None else ""
        lines.append(f"  {half.role.name.lower()}{of}")
    if half.checks:
        when = f"{clock(half.first_check_ms)} to {clock(half.last_check_ms)}"
        lines.append(
            f"  asked {half.asked or 'nobody'}, {when}, {half.unanswered} not answered, {half.unknown} left it in doubt"
        )
    for one in half.decisions:
        who = f" of {one.answered_by}" if one.answered_by else ""
        lines.append(f"  {one.decided_by}{who} decided {bit_text(one.bits)} {clock(one.time_ms)}")
    return lines


def queue_line(queue: QueueInfo) -> str:
    """Format a queue."""
    return (
        f"{queue.topic}/{queue.queue} id {queue.topic_id} of {queue.queue_count}: offsets {queue.first_offset} to "
        f"{queue.next_offset}, in doubt {queue.in_doubt}, delayed {queue.delayed}, {queue.record_bytes} bytes"
        + (f", held {queue.held}" if queue.ordered_by_key else "")
        + (", dropping" if queue.dropping else "")
    )


def group_line(group: GroupQueueInfo) -> str:
    """Format a group's position on a queue."""
    return (
        f"{group.group} on {group.topic}/{group.queue}: floor {group.floor_offset}, next {group.next_offset}, "
        f"leased {group.leased}, waiting {group.waiting}, dead {group.dead_letters}"
        + (f", behind {group.behind}" if group.behind else "")
    )


def dead_line(letter: DeadLetterInfo) -> str:
    """Format a dead letter."""
    return (
        f"offset {letter.offset}: {letter.instance}:{letter.sequence}:{letter.position} after {letter.attempts} "
        f"attempts, {letter.reason!r} {clock(letter.time_ms)}"
    )


def message_line(message: MessageInfo) -> str:
    """Format a message's location."""
    reference = message.reference
    where = f"record {message.record} of {reference.index}.{reference.batch}"
    state = "" if message.half is None else f", {message.half.state(message.record).name}"
    return f"{message.topic}/{message.queue}: {where}{state}"


def node_line(node: NodeInfo) -> str:
    """Format a node of the registry."""
    where = f" at {node.client_address} and {node.peer_host}:{node.peer_port}" if node.peer_host else ""
    token = f", token until {clock(node.expires_ms)}" if node.expires_ms else ""
    key = f", key {node.key_digest.decode()}" if node.key_digest else ""
    return f"{node.name} {node.stage.name} since {node.changed} in zone {node.zone}{where}{token}{key}"


def operation_line(operation: OperationInfo) -> str:
    """Format a membership operation."""
    by = f" by {operation.by}" if operation.by else ""
    ended = f" {clock(operation.ended_ms)}" if operation.ended_ms else ""
    goals = (
        ("wants", operation.node_to_add),
        ("unwanted", operation.node_to_remove),
        ("waits for", operation.waits_for),
    )
    goal = "".join(f", {name} {node}" for name, node in goals if node)
    said = f", {operation.text!r}" if operation.text else ""
    begun = f"{operation.principal} {clock(operation.begun_ms)}"
    what = f"{operation.kind.name} {operation.node}{by}"
    return f"{operation.operation}: {what} of {begun}: {operation.stage.name}{ended}{goal}{said}"
