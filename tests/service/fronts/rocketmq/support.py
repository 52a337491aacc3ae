"""A RocketMQ client that sends whatever a test wants. tests/rocketmq checks the schema against the official one."""

import asyncio
import hmac
from datetime import UTC, datetime
from itertools import count

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.fronts.rocketmq.calls import SERVICE
from tallymq.service.fronts.rocketmq.messages import duration
from tests.support.service.running import SECONDS

ENDPOINTS = pb.Endpoints(scheme=3, addresses=[pb.Address(host="balancer.test", port=8081)])
NUMBERS = count()


def named(name):
    return pb.Resource(name=name)


def message(topic="orders", body=b"body", properties=None, **system):
    system = pb.SystemProperties(**{"message_id": f"ID{next(NUMBERS)}", **system})
    return pb.Message(topic=named(topic), body=body, user_properties=properties, system_properties=system)


def half(topic="orders", check_after_ms=3_600_000, **fields):
    after = duration(check_after_ms)
    return message(topic, message_type=pb.TRANSACTION, orphaned_transaction_recovery_duration=after, **fields)


def signed(key, at=None, form="%Y%m%dT%H%M%SZ", scope=""):
    """Return the metadata that signs a call with `KEYID:SECRET`."""
    key_id, _, secret = key.partition(":")
    text = (at or datetime.now(UTC)).strftime(form)
    digest = hmac.digest(secret.encode(), text.encode(), "sha1").hex().upper()
    header = f"MQv2-HMAC-SHA1 Credential={key_id}{scope}, SignedHeaders=x-mq-date-time, Signature={digest}"
    return {"authorization": header, "x-mq-date-time": text}


class Client:
    def __init__(self, channel, name="client-1", metadata=()):
        self._channel = channel
        self._metadata = tuple({"x-mq-client-id": name, **dict(metadata)}.items())

    async def call(self, method, request, reply=pb.StatusResponse):
        raw = request if isinstance(request, bytes) else request.SerializeToString()
        call = self._channel.unary_unary(f"/{SERVICE}/{method}")
        return reply.FromString(await call(raw, metadata=self._metadata, timeout=SECONDS))

    async def route(self, topic="orders", endpoints=ENDPOINTS):
        request = pb.QueryRouteRequest(topic=named(topic), endpoints=endpoints)
        return await self.call("QueryRoute", request, pb.QueryRouteResponse)

    async def send(self, *messages):
        return await self.call("SendMessage", pb.SendMessageRequest(messages=messages), pb.SendMessageResponse)

    async def store(self, given):
        reply = await self.send(given)
        assert reply.status.code == pb.OK, reply
        return reply.entries[0]

    async def end(self, transaction_id, resolution, topic="orders", **fields):
        request = pb.EndTransactionRequest(
            topic=named(topic), transaction_id=transaction_id, resolution=resolution, **fields
        )
        return (await self.call("EndTransaction", request)).status.code

    async def poll(self, topic="orders", group="readers", wait_ms=0, invisible_ms=600_000, **fields):
        """Return the status code and the messages of one ReceiveMessage."""
        request = pb.ReceiveMessageRequest(
            group=named(group),
            message_queue=pb.MessageQueue(topic=named(topic)),
            invisible_duration=duration(invisible_ms),
            long_polling_timeout=duration(wait_ms),
            **{"batch_size": 32, **fields},
        )
        call = self._channel.unary_stream(f"/{SERVICE}/ReceiveMessage", None, pb.ReceiveMessageResponse.FromString)
        replies = [each async for each in call(request.SerializeToString(), metadata=self._metadata, timeout=SECONDS)]
        (status,) = [each.status for each in replies if each.HasField("status")]
        return status.code, [each.message for each in replies if each.HasField("message")]

    async def receive(self, topic="orders", group="readers", wanted=1, **fields):
        found = []
        async with asyncio.timeout(SECONDS):
            while len(found) < wanted:
                code, more = await self.poll(topic, group, 5_000, **fields)
                assert code == (pb.OK if more else pb.MESSAGE_NOT_FOUND)
                found += more
        return found

    async def ack(self, *handles, topic="orders", group="readers"):
        entries = [pb.AckMessageEntry(receipt_handle=each) for each in handles]
        request = pb.AckMessageRequest(group=named(group), topic=named(topic), entries=entries)
        return await self.call("AckMessage", request, pb.AckMessageResponse)

    async def change(self, handle, invisible_ms, topic="orders", group="readers"):
        request = pb.ChangeInvisibleDurationRequest(
            group=named(group), topic=named(topic), receipt_handle=handle, invisible_duration=duration(invisible_ms)
        )
        return await self.call("ChangeInvisibleDuration", request, pb.ChangeInvisibleDurationResponse)

    async def forward(self, handle, topic="orders", group="readers"):
        request = pb.ForwardMessageToDeadLetterQueueRequest(
            group=named(group), topic=named(topic), receipt_handle=handle
        )
        return (await self.call("ForwardMessageToDeadLetterQueue", request)).status.code

    def open_telemetry(self):
        call = self._channel.stream_stream(
            f"/{SERVICE}/Telemetry", pb.TelemetryCommand.SerializeToString, pb.TelemetryCommand.FromString
        )
        return call(metadata=self._metadata, timeout=SECONDS)

    async def telemetry(self, **settings):
        """Open the stream, and return it with the answer to these settings."""
        stream = self.open_telemetry()
        await stream.write(pb.TelemetryCommand(settings=pb.Settings(request_timeout=duration(8_000), **settings)))
        return stream, await stream.read()

    async def producer(self, *topics):
        publishing = pb.Publishing(topics=map(named, topics))
        stream, answer = await self.telemetry(client_type=pb.PRODUCER, publishing=publishing)
        assert answer.status.code == pb.OK, answer
        return stream


def handle_of(received):
    return received.system_properties.receipt_handle


async def next_check(stream):
    return (await stream.read()).recover_orphaned_transaction_command
