"""Values that no protobuf request can carry get a named error on a gateway's link, and stop no shard."""

import pytest
from msgspec import Struct
from msgspec.structs import asdict, replace

from tallymq.proto.broker_logic.groups import GroupSettings
from tallymq.proto.broker_logic.model import ConsumerOptions, EncodedBatch, Frame, HalfFrame, Handle
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.gateway.bounds import check_arguments
from tallymq.txn.model.commands import Decision, LeasedRange, UpdateGroup
from tallymq.txn.model.types import Coordinator, GroupOptions, Participant, Request
from tests.service.gateway.linked import linked
from tests.support.operations import BY_NAME

RECORD = Record(body=b"x")
BATCH = EncodedBatch("transfers", RecordBatch(records=[RECORD]).SerializeToString(), [RECORD.ByteSize()], 0, 1, [1])


def variants(value):
    """Yield copies of a value with one part replaced by a bad one."""
    if isinstance(value, Struct):
        yield from (replace(value, **changed) for changed in variants(asdict(value)))
    elif isinstance(value, dict):
        yield from (value | {name: bad} for name, part in value.items() for bad in variants(part))
    elif isinstance(value, list | tuple):
        yield from ((), value * 2)
        yield from ((*value[:at], bad, *value[at + 1 :]) for at, part in enumerate(value) for bad in variants(part))
    elif isinstance(value, str | bytes):
        yield from (value[:0], value * 600)
    elif type(value) is int:
        yield from (-1, 1 << 32, (1 << 64) - 1, 1 << 64)


@pytest.fixture
async def link(instant):
    await instant.create_topic(queue_count=1)
    async with linked(instant.node.address) as through:
        forwarding = through.gateway.core.forwarding

        async def call(name, /, **named):
            return await forwarding.router.call_node(
                instant.node.parts.cluster.node, BY_NAME[name], [Principal()], named
            )

        yield call, forwarding.new_identity


async def valid_calls(call, new_identity):
    """Return the name of each call and a function that makes its arguments, with an unused identity."""
    half = await call("prepare", frame=HalfFrame([BATCH], "bank", new_identity()))
    await call("publish", frame=Frame([BATCH]))
    options = ConsumerOptions("readers", "transfers", 1, records_max=1)
    (got,) = await call("fetch", options=options, wait_ms=30_000)
    place = half.batches[0].index, half.batches[0].batch
    owner = half.identity.instance, half.identity.sequence
    leases = {"group": "readers", "ranges": [LeasedRange("transfers", 0, got.lease, got.first_offset, 1)]}
    named = Coordinator(half.shard, 7, 7, half.identity.deadline_ms)
    settings = GroupSettings(3, 1_000, 1_000, 1_000)

    def frame(kind, **fields):
        return lambda: {"frame": kind([BATCH], "bank", new_identity(), **fields)}

    def once(kind, **fields):
        return lambda: frame(kind, request=Request(str(new_identity().sequence), bytes(16), 60_000), **fields)()

    yield "publish", once(Frame)
    yield "prepare", once(HalfFrame, participants=())
    yield "prepare", once(HalfFrame)
    yield "prepare", once(HalfFrame, coordinator=named)
    yield "prepare", frame(HalfFrame, coordinator=named)
    yield "prepare", frame(HalfFrame, participants=(Participant(half.shard, *place),))
    for name, arguments in (
        ("decide_batches", {"group": "bank", "decisions": [(half.shard, Decision(*place, *owner, 0, 0))]}),
        ("decide", {"group": "bank", "handles": [Handle(half.shard, *place, 0, *owner)], "commit": True}),
        ("fetch", {"options": options, "record_bytes_max": 1}),
        ("extend", leases | {"lease_ms": 60_000}),
        ("negative_acknowledge", leases | {"delay_ms": 1, "reason": "no"}),
        ("acknowledge", leases),
        ("admin.groups.put_group", {"name": "readers", "settings": settings, "topic": "transfers"}),
        (
            "admin.groups.update_group",
            {"update": UpdateGroup("readers", GroupOptions(), ("paused",)), "settings": settings, "create": False},
        ),
        (
            "admin.groups.delete_dead_letters",
            {"group": "readers", "topic": "transfers", "queue": 0, "until_time_ms": 1},
        ),
    ):
        yield name, arguments.copy


@pytest.mark.long
async def test_no_bad_value_causes_an_internal_error_or_stops_a_shard(link):
    call, new_identity = link
    async for name, make in valid_calls(call, new_identity):
        for number in range(len(list(variants(make())))):
            arguments = list(variants(make()))[number]
            try:
                await call(name, **arguments)
            except Refused as error:
                outcome = error.name
            else:
                outcome = "OK"
            assert outcome not in ("INTERNAL_ERROR", "SHARD_STOPPED", "OUTCOME_UNKNOWN"), (name, arguments)
    await call("publish", frame=Frame([BATCH]))


@pytest.mark.parametrize("offsets", [{-1: 0}, {0: -1}, {0: 1 << 64}])
def test_the_keys_and_values_of_a_map_are_checked(offsets):
    signature, others = signature_of(BY_NAME["wait_for_offsets"].handler), {"topic_id": 1, "shard": 0, "wait_ms": 0}
    others["principal"] = Principal()
    check_arguments(signature, others | {"offsets": {0: 1 << 40}})
    with pytest.raises(Refused, match="OUT_OF_RANGE"):
        check_arguments(signature, others | {"offsets": offsets})
