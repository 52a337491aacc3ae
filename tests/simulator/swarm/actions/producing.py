"""Publishing, transactions, request ids, shipments and delays."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from tallymq.proto.broker_logic.model import Frame, HalfFrame, encode_id
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.placement import place
from tallymq.service.core.simple.records import encode_records
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.state import HalfState
from tallymq.txn.model.types import Identity, Shipment
from tests.simulator.swarm.actions.client import ALWAYS, RANKED, Client, action
from tests.simulator.swarm.ledger import Sent, number_of
from tests.support.reference_counts import pairs
from tests.support.service.submitting import outcome_of

GROUP = "bank"
KEYS = [f"key-{number}" for number in range(6)]
CHECK_AFTER_MS = 1_000


def compose(client: Client, count: int, topic: str = "") -> list[Sent]:
    """Return new messages, for any topics unless one is given."""
    world = client.world
    found = [client.ledger.add(topic or client.topic(), client.chance.choice(KEYS), world.now_us) for _ in range(count)]
    for sent in found:
        if "delays" in world.shape.features and client.maybe(0.25):
            sent.delivery_time_ms = world.now_ms + client.chance.choice((300, 1_500, 3_000))
    return found


def _message(sent: Sent) -> Message:
    priority = sent.number % 3 if sent.topic == RANKED else 0
    return Message(sent.topic, sent.body, sent.key, sent.tag, {}, sent.delivery_time_ms, priority)


def _note_stored(client: Client, messages: Sequence[Sent], ids: Sequence[str]) -> None:
    for sent, message_id in zip(messages, ids, strict=True):
        sent.stored_us, sent.id = client.world.now_us, message_id
        if not sent.transaction:
            client.ledger.promises.visible.add(sent.number)


async def _repeated(client: Client, call: Callable[[], Awaitable[Any]]) -> Any:
    """Make a call that has a request id, sometimes after another whose answer was lost."""
    if client.maybe():
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(client.chance.choice((0.002, 0.01, 1))):
                await call()
        await client.pause(1)
    return await call()


@action(ALWAYS, 3, c.Publish, c.Expire)
async def publish(client: Client) -> None:
    messages = compose(client, client.chance.choice((1, 3, 8)))
    _note_stored(client, messages, (await client.simple.send(SYSTEM, [*map(_message, messages)])).message_ids)


@action("request ids", 1, c.PublishOnce, c.PublishEach)
async def publish_once(client: Client) -> None:
    messages = compose(client, client.chance.choice((1, 4)))
    request_id = str(messages[0].number)
    if len(messages) == 1:
        call = partial(client.simple.send_one, SYSTEM, _message(messages[0]), request_id=request_id)
        _note_stored(client, messages, [await _repeated(client, call)])
    else:
        call = partial(client.simple.send, SYSTEM, [*map(_message, messages)], request_id=request_id)
        _note_stored(client, messages, (await _repeated(client, call)).message_ids)


@action("shipments", 1.5, c.Ship, c.FenceSource)
async def ship(client: Client) -> None:
    """A slow relay, and a successor that sends the rows which no shard names."""
    topic, forwarding = client.topic(), client.forwarding
    messages = compose(client, client.chance.choice((1, 6)), topic)
    source = messages[0].number.to_bytes(16)

    async def relay(token: int, rows: Sequence[int], route: TopicInfo, pause_s: float) -> None:
        waiting = [_message(messages[row]) for row in rows]
        for part in place(waiting, encode_records(waiting, client.world.now_ms), {topic: route}, 0) if rows else ():
            await client.pause(pause_s)
            shipment = Shipment(source, token, bytes([rows[each] for each in part.messages]))
            await forwarding.publish(SYSTEM, Frame(part.batches, GROUP, shipment=shipment))

    async def succeed() -> None:
        await client.pause(0.3)
        named = b"".join((await forwarding.fence_source(SYSTEM, topic, source, 2))[1])
        if (newer := await forwarding.topic(SYSTEM, topic)).topic_id == route.topic_id:
            await relay(3, [row for row in range(len(messages)) if row not in named], newer, 0)
            _note_stored(client, messages, [""] * len(messages))

    route = await forwarding.topic(SYSTEM, topic)
    await asyncio.gather(client.attempt(relay(1, range(len(messages)), route, 0.3)), client.attempt(succeed()))


@action("transactions", 1, c.Prepare, c.Decide, c.RecordChecks)
async def transact_together(client: Client) -> None:
    """Concurrent transactions of one message, which share batches."""
    topic = client.topic()
    await asyncio.gather(*(client.attempt(transact(client, [sent])) for sent in compose(client, 5, topic)))


@action("joined frames", 2, c.Publish, c.Prepare, c.Decide)
async def send_on_many_streams(client: Client) -> None:
    """Native clients send a frame each, to one queue and in one iteration. Some frames are sent twice."""
    topic, key, is_half = client.topic(), client.chance.choice(KEYS), client.maybe()
    route = await client.forwarding.topic(SYSTEM, topic)
    broker = client.parts.broker

    async def send(sent: Sent) -> None:
        message = _message(sent)
        (part,) = place([message], encode_records([message], client.world.now_ms), {topic: route}, 0)
        identity = Identity(client.chance.getrandbits(63) + 1, 1, client.world.now_ms + 60_000)
        if is_half:
            sent.transaction = sent.number
            frame = HalfFrame(part.batches, GROUP, identity, check_after_ms=CHECK_AFTER_MS)
        else:
            frame = Frame(part.batches, GROUP, identity)
        submit = partial(broker.submit_prepare if is_half else broker.submit_publish, SYSTEM, frame)
        attempts = [outcome_of(submit, object()) for _ in range(client.chance.choice((1, 1, 2)))]
        accepted, *_ = await asyncio.gather(*attempts)
        if isinstance(accepted, Refused):
            raise accepted
        if accepted is None:
            return
        _note_stored(client, [sent], [encode_id(identity.instance, identity.sequence, 0).hex()])
        if is_half:
            (half,) = accepted.batches
            commits = client.ledger.decide(sent.transaction, commit=client.maybe(0.8))
            if commits:
                client.ledger.promises.visible.add(sent.number)
            decision = c.Decision(half.index, half.batch, identity.instance, 1, int(commits), int(not commits))
            await outcome_of(broker.submit_decisions, SYSTEM, GROUP, [(accepted.shard, decision)], object())

    messages = [client.ledger.add(topic, key, client.world.now_us) for _ in range(client.chance.choice((3, 6)))]
    await asyncio.gather(*(client.attempt(send(sent)) for sent in messages))


@action("transactions across shards", 2, c.PrepareCoordinator, c.PrepareParticipant, c.Inquire, c.Resolve, c.Confirm)
async def transact_across_shards(client: Client) -> None:
    await transact(client, compose(client, client.chance.choice((3, 6))))


@action("request ids", 1, c.PrepareOnce, c.PrepareEach)
async def transact_once(client: Client) -> None:
    messages = compose(client, client.chance.choice((1, 4)))
    if len(messages) > 1:
        await transact(client, messages, str(messages[0].number))
        return
    (sent,) = messages
    sent.transaction = sent.number
    arguments = {"request_id": str(sent.number), "check_after_ms": CHECK_AFTER_MS, "group": GROUP}
    call = partial(client.simple.prepare_reserved, SYSTEM, "producer", _message(sent), **arguments)
    await _end(client, messages, await _repeated(client, call))


@action("request ids", 1, c.PrepareEach)
async def transact_in_batch(client: Client) -> None:
    messages = compose(client, 6, client.topic())
    await asyncio.gather(
        *(client.attempt(transact(client, [sent], str(sent.number), in_batch=True)) for sent in messages)
    )


async def transact(client: Client, messages: Sequence[Sent], request_id: str = "", *, in_batch: bool = False) -> None:
    """Send messages in one transaction."""
    for sent in messages:
        sent.transaction = messages[0].number
    arguments = {"request_id": request_id, "check_after_ms": CHECK_AFTER_MS, "in_batch": in_batch}
    call = partial(client.simple.prepare, SYSTEM, GROUP, [*map(_message, messages)], **arguments)
    prepared = await (_repeated(client, call) if request_id else call())
    _note_stored(client, messages, prepared.message_ids)
    await _end(client, messages, prepared.transaction_id)


async def _end(client: Client, messages: Sequence[Sent], transaction_id: str) -> None:
    """End the database transaction, unless a check has come first. Some producers die before they tell the broker."""
    await client.pause(client.chance.choice((0.01, 0.5, 1.5)))
    has_committed = client.ledger.decide(messages[0].transaction, commit=client.maybe(0.8))
    if has_committed:
        client.ledger.promises.visible.update(sent.number for sent in messages)
    if client.maybe(0.8):
        await client.pause(client.chance.choice((0.01, 0.5)))
        await (client.simple.commit if has_committed else client.simple.rollback)(SYSTEM, transaction_id)


async def answer_checks(client: Client) -> None:
    """Answer from the database for as long as the process runs. A transaction that has not committed is fenced."""
    while True:
        with suppress(Refused):
            async with client.simple.checks(SYSTEM, GROUP) as checks:
                while True:
                    for check in await checks.take(10):
                        if check.messages:
                            has_committed = _fence(client, client.ledger.messages[number_of(check.messages[0].body)])
                            decide = client.simple.commit if has_committed else client.simple.rollback
                            await client.attempt(decide(SYSTEM, check.transaction_id))
        await asyncio.sleep(0.5)


def _fence(client: Client, sent: Sent) -> bool:
    return client.ledger.decide(sent.transaction, commit=False)


@action("transactions", 0.3, c.Decide)
async def decide_inherited(client: Client) -> None:
    """As an operator, decide from the database what an earlier epoch has left in doubt."""
    for model in [log.model for log in client.world.logs]:
        for _, half in [*pairs(model.view, keys.HALVES, HalfState)]:
            source = half.source
            for record, sent in enumerate(
                model.read(source.reference) if half.inherited and half.next_check_ms else ()
            ):
                named = encode_id(source.instance, source.sequence, source.first_position + record)
                # A part with another id is left from an attempt that failed, and that its producer has repeated.
                commit = _fence(client, sent) and sent.id in ("", named.hex())
                fields = {"transaction_id": named, "commit": commit, "operator": "me", "reason": "epoch"}
                await client.attempt(client.admin("DecideTransaction", **fields))


@action("delays", 1, c.CancelDelayed)
async def cancel(client: Client) -> None:
    delayed = [sent for sent in client.ledger.messages.values() if sent.id and sent.delivery_time_ms]
    if delayed:
        sent = client.chance.choice(delayed[-4:])
        sent.may_be_cancelled = True
        await client.simple.cancel(SYSTEM, sent.id)
        client.ledger.promises.cancelled.add(sent.number)
