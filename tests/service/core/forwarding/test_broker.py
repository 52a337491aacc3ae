"""The forwarding broker offers what the local one does, and keeps each call's identity and principal."""

import inspect

import pytest

from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.proto.refusals import Error
from tallymq.service.core.access import Principal
from tallymq.service.core.broker import Broker
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.methods import METHODS
from tallymq.service.core.produce.model import EncodedBatch, Frame, HalfFrame, Handle

ALICE, BOB = Principal("alice"), Principal("bob")
BATCHES = [EncodedBatch("orders", RecordBatch(records=[Record(body=b"a")]).SerializeToString(), [3])]


@pytest.fixture
async def core(instant):
    await instant.create_topic("orders", 1)
    return instant.node.parts.core


async def test_every_method_of_the_local_broker_is_offered_or_can_be_forwarded(core):
    for name, function in inspect.getmembers(Broker, inspect.isfunction):
        if not name.startswith("_") and function not in METHODS:
            assert list(inspect.signature(getattr(core.forwarding, name)).parameters) == list(
                inspect.signature(getattr(core.broker, name)).parameters
            )


def test_every_forwarded_method_takes_the_principal_first_and_has_a_codec():
    for method in METHODS.values():
        # These are a server's own calls, for which its random number is the credential.
        is_own = method.name in ("mqtt.poll", "mqtt.save_session", "mqtt.close_session")
        assert is_own or method.signature.arguments.type.__struct_fields__[0] == "principal", method.name


async def test_a_frame_whose_reply_is_lost_is_stored_once(core, monkeypatch):
    publish, stored = core.broker.publish, []

    async def lose_first_reply(*arguments):
        stored.append(await publish(*arguments))
        if len(stored) == 1:
            raise Refused(Error.OUTCOME_UNKNOWN)
        return stored[-1]

    monkeypatch.setattr(core.broker, "publish", lose_first_reply)
    await core.forwarding.publish(ALICE, Frame(BATCHES))
    assert [each.repeated for each in stored] == [False, True]


async def test_only_the_principal_that_prepared_may_decide(core):
    prepared = await core.forwarding.prepare(ALICE, HalfFrame(BATCHES, "bank"))
    half, identity = prepared.batches[0], prepared.identity
    handles = [Handle(prepared.shard, half.index, half.batch, 0, identity.instance, identity.sequence)]
    with pytest.raises(Refused, match="FOREIGN_HANDLE"):
        await core.forwarding.decide(BOB, "bank", handles, commit=True)
    await core.forwarding.decide(ALICE, "bank", handles, commit=True)
