"""Names the commands that would help with what a search has found."""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from tallymq._shared.message_search.search import LIMIT_MAX, Overtaken, Query, Search
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.headers import INBOX_PRUNED

Inboxes = Mapping[tuple[bytes, str], str]
"""What the inbox says, by message id and group."""

_OFFSET_ID = re.compile("[0-9A-F]{8}0000[0-9A-F]{20}")
"""RocketMQ's offsetMsgId: an address, a port and a position."""


class Step(NamedTuple):
    """A command for a shell, and why to run it."""

    reason: str
    command: str


def step(reason: str, command: str, *arguments: object) -> Step:
    """Return a step whose arguments are quoted."""
    return Step(reason, f"tallymq {command} {shlex.join(map(str, arguments))}".rstrip())


def trace_step(reason: str, key: str, *options: object) -> Step:
    """Return the step that traces a key."""
    return step(reason, "message trace", *((*options, "--", key) if key.startswith("-") else (key, *options)))


def repeat_step(reason: str, query: Query, *more: object) -> Step:
    """Return the step that runs a query, with further options."""
    options = {
        "--topic": query.topic,
        "--group": query.group,
        "--since": query.since_ms and _moment(query.since_ms),
        "--until": query.until_ms and _moment(query.until_ms),
        "--limit": query.limit != Query.limit and query.limit,
    }
    return trace_step(reason, query.key, *(word for pair in options.items() if pair[1] for word in pair), *more)


def _moment(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")


def steps_for(search: Search, inboxes: Inboxes, databases: Sequence[str] = ()) -> list[Step]:
    """Return the steps for all messages, each once. `databases` has the options that named any."""
    found, key = list[Step](), search.query.key
    for message in search.messages:
        found += _for_message(message, search)
        for each in message.groups:
            if overtaken := search.overtaken(message, each):
                found.append(_for_dead_letter(message, each, overtaken))
            else:
                found += _for_group(message, each, inboxes.get((message.message_id, each.group), ""), key)
    if search.is_truncated and search.query.before is None:
        found.append(_for_more(search.query, databases))
    if not search.messages and _OFFSET_ID.fullmatch(key):
        found.append(
            trace_step("This looks like RocketMQ's offsetMsgId. Use the msgId that is logged with it.", "MSG_ID")
        )
    return list(dict.fromkeys(found))


def _for_more(query: Query, databases: Sequence[str]) -> Step:
    if query.limit < LIMIT_MAX:
        larger = replace(query, limit=min(10 * query.limit, LIMIT_MAX))
        return repeat_step("More messages match. Raise the limit, or name a shorter period.", larger, *databases)
    options = "--since", "TIME", "--until", "TIME", *databases
    return repeat_step("More messages match. Name a shorter period.", replace(query, since_ms=0, until_ms=0), *options)


def _for_message(message: pb.TracedMessage, search: Search) -> Iterator[Step]:
    transaction = message.transaction_id.hex()
    if message.state == pb.MESSAGE_STATE_IN_DOUBT:
        reason = f"A running producer of {message.producer_group} must decide it. Ask one now."
        yield step(reason, "transaction check", transaction)
        reason = f"If {message.producer_group} has no checker, and all its senders write markers, start this one."
        yield step(reason, "relay DATABASE_URL --group", message.producer_group)
    elif message.state == pb.MESSAGE_STATE_ROLLED_BACK:
        yield step("It will never be delivered. See who rolled it back.", "transaction show", transaction)
    elif message.state == pb.MESSAGE_STATE_HELD:
        yield step("An earlier message of its key must be decided first.", "transaction list --in-doubt")
    elif message.state == pb.MESSAGE_STATE_ACCEPTED:
        yield step("It was accepted, but is not among the messages searched.", "topic show", message.topic)
    elif message.state == pb.MESSAGE_STATE_VISIBLE and not message.groups and search.is_complete:
        who = f"{search.query.group} has no" if search.query.group else "No group has a"
        yield step(f"{who} position on its queue. Check that the consumer reads {message.topic}.", "group list")


def _for_dead_letter(message: pb.TracedMessage, delivery: pb.TracedDelivery, overtaken: Overtaken) -> Step:
    group, topic, identity = delivery.group, message.topic, message.message_id.hex()
    if delivery.error.startswith(INBOX_PRUNED):
        reason = f"{group} may have applied it before its inbox was pruned."
    elif overtaken == "no":
        # A later message may still arrive before the user runs the command.
        options = ("--id", identity, "--skip-overtaken") if message.key else ("--id", identity)
        return step(f"Fix the cause, then send it to {group} again.", "dead-letter redrive", group, topic, *options)
    else:
        verb = "has overtaken" if overtaken == "yes" else "may have overtaken"
        reason = (
            f"A later message of its key {verb} it in {group}, so a redrive could overwrite newer data. "
            "Redrive it with --include-overtaken if the handler adds something, or if it still has its key's latest "
            "state. Otherwise delete it."
        )
    return step(reason, "dead-letter show", group, topic, identity)


def _for_group(message: pb.TracedMessage, delivery: pb.TracedDelivery, inbox: str, key: str) -> Iterator[Step]:
    group, topic, state, identity = delivery.group, message.topic, delivery.state, message.message_id.hex()
    rewind = group, topic, "--queue", message.queue, "--to", message.offset, "--dry-run"
    if state in (pb.DELIVERY_STATE_WAITING, pb.DELIVERY_STATE_RETRYING):
        yield _for_unfinished(message, delivery, key)
    elif inbox.startswith("applied"):
        return
    elif state == pb.DELIVERY_STATE_IN_FLIGHT:
        yield step(f"A consumer of {group} holds it. If that lasts, read the consumer's log.", "group show", group)
    elif state == pb.DELIVERY_STATE_FILTERED:
        yield step(f"If {group} should have got it, check its filter.", "group show", group)
    elif state == pb.DELIVERY_STATE_SKIPPED or (state == pb.DELIVERY_STATE_PASSED and inbox == "missing"):
        yield step(f"If {group} needs it, plan a replay. That includes all later messages.", "group reset", *rewind)
    elif state == pb.DELIVERY_STATE_PASSED and not inbox:
        reason = f"If {group} has an inbox, that tells whether it was applied."
        yield trace_step(reason, identity, "--topic", topic, "--group", group, "--inbox", "DATABASE_URL")
    elif state == pb.DELIVERY_STATE_ACKNOWLEDGED and inbox == "missing":
        reason = f"{group} acknowledged it without a row in this inbox. List what is lost; --repair sends it again."
        yield step(reason, "reconcile", group, topic, "--inbox", "DATABASE_URL")


def _for_unfinished(message: pb.TracedMessage, delivery: pb.TracedDelivery, key: str) -> Step:
    group, own_key = delivery.group, message.key.decode(errors="replace")
    if delivery.paused:
        return step(f"{group} is paused. Add --topic if it is paused only on {message.topic}.", "group resume", group)
    if delivery.behind_key and own_key != key:
        return trace_step(f"See which message of its key {group} must finish first.", own_key, "--topic", message.topic)
    if delivery.time_ms:
        reason = "Fix the cause, then end" if delivery.error else "If it need not wait any longer, end"
        options = "--topic", message.topic, "--id", message.message_id.hex()
        return step(f"{reason} its wait in {group}.", "group retry", group, *options)
    return step(f"{group} has not finished it. Check its consumers and its lag.", "group show", group)
