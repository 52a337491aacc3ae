"""A stream that ends because its token has expired delays no message."""

import asyncio
import time

import grpc
import pytest

from tallymq import AsyncTally, Decision
from tallymq._transport import leaders, nodes
from tallymq._transport.channel import MESSAGING, Channels
from tallymq.exceptions import Unauthenticated
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error
from tallymq.service.controllers import access
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.grpc.status import abort
from tests.service.core.identity.support import Issuer, Users, jwks
from tests.support.sdk.fake_nodes import Knowing, serving
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until


class Expiring(Knowing):
    """Sends three replies and then rejects the stream's credential."""

    async def Subscribe(self, requests, context: grpc.aio.ServicerContext):
        for number in range(3):
            await context.write(messaging_pb2.SubscribeReply(correlation=number))
        await abort(context, Refused(Error.UNAUTHENTICATED))


async def test_replies_that_arrive_together_with_the_end_of_their_stream_are_read():
    channels = Channels(None)
    async with (
        serving(Expiring({})) as address,
        channels.of(address).stream(MESSAGING + "Subscribe", messaging_pb2.SubscribeReply) as stream,
    ):
        await until(lambda: not stream._stream._stream.closable)
        await stream.write(messaging_pb2.SubscribeRequest())
        assert [(await stream.read()).correlation for _ in range(3)] == [0, 1, 2]
        with pytest.raises(Unauthenticated) as ended:
            await stream.read()
    assert ended.value.definite
    channels.close()


@pytest.mark.long
@pytest.mark.parametrize("forwarding", ["never", "always"])
async def test_streams_are_replaced_without_a_pause(tmp_path, monkeypatch, forwarding):
    """Any backoff, and any lease that is left to expire, would outlast the test."""
    for module in (nodes, leaders):
        monkeypatch.setattr(module, "backoff_s", lambda *_: 10 * SECONDS)
    monkeypatch.setattr(access, "CHECK_S", 0.01)
    issuer, received, sent = Issuer(), set(), 0
    (tmp_path / "keys").write_text(jwks(issuer))
    async with running(tmp_path, instant=True, jwt_keys=str(tmp_path / "keys"), **Issuer.SETTINGS) as node:
        users = Users(node)
        await node.create_topic("orders", 1)
        await users.grant_all("jwt:billing")
        await users.enforce()
        expires = int(time.time()) + 2

        def token():
            return issuer.token(exp=expires if time.time() < expires else expires + 600)

        tally = AsyncTally(
            users.url, group="shop", credential=token, forwarding=forwarding, timeout_s=SECONDS, check_after_s=1
        )
        tally.check("orders")(lambda half: Decision.COMMIT)
        tally.consumer("orders", group="shipping", lease_s=10 * SECONDS)(lambda message: received.add(message.offset))
        async with tally:
            await tally.start()
            while time.time() < expires + 0.2:
                sent += len(await asyncio.gather(*(tally.publish("orders", b"m") for _ in range(5))))
            await until(lambda: len(received) == sent)
            await tally.prepare("orders", b"only a check on the new session commits this")
            await until(lambda: len(received) == sent + 1)
