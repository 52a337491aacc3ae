"""The forwarding broker keeps each call's identity and principal."""

import pytest

from tallymq.proto.broker_logic.model import EncodedBatch, Frame, HalfFrame, Handle
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.proto.refusals import Error
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused

ALICE, BOB = Principal("alice"), Principal("bob")
BATCHES = [EncodedBatch("orders", RecordBatch(records=[Record(body=b"a")]).SerializeToString(), [3])]


@pytest.fixture
async def core(instant):
    await instant.create_topic("orders", 1)
    return instant.node.parts.core


async def test_a_frame_whose_reply_is_lost_is_stored_once(core, monkeypatch):
    router, stored = core.forwarding.router, []
    publish = router.call_node
    await core.forwarding.topic(ALICE, "orders")

    async def lose_first_reply(*arguments):
        stored.append(await publish(*arguments))
        if len(stored) == 1:
            raise Refused(Error.OUTCOME_UNKNOWN)
        return stored[-1]

    monkeypatch.setattr(router, "call_node", lose_first_reply)
    await core.forwarding.publish(ALICE, Frame(BATCHES))
    assert [each.repeated for each in stored] == [False, True]


async def test_only_the_principal_that_prepared_may_decide(core):
    prepared = await core.forwarding.prepare(ALICE, HalfFrame(BATCHES, "bank"))
    half, identity = prepared.batches[0], prepared.identity
    handles = [Handle(prepared.shard, half.index, half.batch, 0, identity.instance, identity.sequence)]
    with pytest.raises(Refused, match="FOREIGN_HANDLE"):
        await core.forwarding.decide(BOB, "bank", handles, commit=True)
    await core.forwarding.decide(ALICE, "bank", handles, commit=True)
