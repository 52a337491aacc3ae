"""Publish through one front as fast as it answers: `python -m benchmarks.flood FRONT ADDRESS TOPIC SECONDS CALLERS`.

The access key, if any, is in TALLYMQ_CREDENTIAL. Prints a line once all callers run, and at the end the number of
requests that succeeded.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count

import aiohttp
import grpc

from benchmarks.frames import FrameMaker
from tallymq.proto import broker_pb2, messaging_pb2, rocketmq_pb2
from tests.service.features.mqtt.raw import Raw
from tests.service.features.remoting import raw as remoting
from tests.service.fronts.rocketmq.support import signed

CALLERS, FRAME_RECORDS, BODY = 32, 16, bytes(256)
BATCH_MESSAGES = 1_000
Send = Callable[[], Awaitable[bool]]
"""Makes one request, and returns whether it succeeded."""


class Callers:
    """Makes the callers of each front. Their connections close with `stack`."""

    def __init__(self, address: str, topic: str, key: str, stack: AsyncExitStack) -> None:
        self._address, self._topic, self._key, self._stack = address, topic, key, stack
        self._metadata = (("authorization", f"Bearer {key}"),) if key else ()
        self._numbers = count(1)

    async def native(self) -> Send:
        produce = (await self._channel()).stream_stream("/tallymq.v1.Messaging/Produce")
        stream, maker = produce(metadata=self._metadata), FrameMaker(self._topic, 0, 1, [BODY] * FRAME_RECORDS, "")

        async def send() -> bool:
            await stream.write(maker.publish(1))
            return not messaging_pb2.ProduceReply.FromString(await stream.read()).HasField("refusal")

        return send

    async def simple_batch(self) -> Send:
        return await self.simple(BATCH_MESSAGES)

    async def simple(self, count: int = 1) -> Send:
        call = (await self._channel()).unary_unary("/tallymq.v1.Broker/Send")
        request = broker_pb2.SendRequest(messages=[{"topic": self._topic, "body": BODY}] * count).SerializeToString()

        async def send() -> bool:
            return await call(request, metadata=self._metadata).code() == grpc.StatusCode.OK

        return send

    async def http(self) -> Send:
        return await self._post(f"topics/{self._topic}/messages", BODY)

    async def http_batch(self) -> Send:
        messages = [{"topic": self._topic, "key": f"k{number}", "json": number} for number in range(BATCH_MESSAGES)]
        return await self._post("messages", json.dumps({"messages": messages}).encode(), "application/json")

    async def _post(self, path: str, body: bytes, content_type: str = "application/octet-stream") -> Send:
        headers = {"Content-Type": content_type}
        session = await self._stack.enter_async_context(aiohttp.ClientSession(headers=self._metadata))

        async def send() -> bool:
            async with session.post(f"http://{self._address}/v1/{path}", data=body, headers=headers) as reply:
                await reply.read()
                return reply.ok

        return send

    async def rocketmq(self) -> Send:
        call = (await self._channel()).unary_unary("/apache.rocketmq.v2.MessagingService/SendMessage")
        tenant, _, topic = self._topic.partition("/")
        metadata = (*signed(self._key).items(), ("x-mq-client-id", "flood"), ("x-mq-namespace", tenant))

        async def send() -> bool:
            system = {"message_id": f"{os.getpid()}-{next(self._numbers)}"}
            message = rocketmq_pb2.Message(topic={"name": topic}, body=BODY, system_properties=system)
            reply = await call(
                rocketmq_pb2.SendMessageRequest(messages=[message]).SerializeToString(), metadata=metadata
            )
            return rocketmq_pb2.StatusResponse.FromString(reply).status.code == rocketmq_pb2.OK

        return send

    async def mqtt(self) -> Send:
        device = await Raw.open(int(self._address.rpartition(":")[2]))
        self._stack.callback(device.close)
        await device.connect(f"flood-{next(self._numbers)}", key=self._key.split(":"))

        async def send() -> bool:
            return not await device.publish(self._topic.partition("/")[2], BODY)

        return send

    async def remoting(self) -> Send:
        client = await remoting.Raw.open(int(self._address.rpartition(":")[2]), self._key)
        self._stack.callback(client.close)

        async def send() -> bool:
            return not (await client.send(BODY, self._topic.replace("/", "%"), group="noisy%flood")).code

        return send

    async def _channel(self) -> grpc.aio.Channel:
        return await self._stack.enter_async_context(grpc.aio.insecure_channel(self._address))


async def flood(front: str, address: str, topic: str, seconds: float, caller_count: int) -> int:
    """Return the number of requests that succeeded."""
    async with AsyncExitStack() as stack:
        callers = Callers(address, topic, os.environ.get("TALLYMQ_CREDENTIAL", ""), stack)
        sends = [await getattr(callers, front)() for _ in range(caller_count)]
        print("flooding", flush=True)
        until_s = time.monotonic() + seconds

        async def repeat(send: Send) -> int:
            done = 0
            while time.monotonic() < until_s:
                done += await send()
            return done

        return sum(await asyncio.gather(*map(repeat, sends)))


if __name__ == "__main__":
    print(asyncio.run(flood(*sys.argv[1:4], float(sys.argv[4]), int(sys.argv[5]))))
