"""A client that sends single requests, for what the real ones do only rarely or never."""

import asyncio
import base64
import hmac
import json
import struct
from itertools import count
from typing import NamedTuple

from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import IS_ONE_WAY, IS_REPLY, JSON, Decoder, encode
from tests.support.service.running import SECONDS

IDS = count()


class Response(NamedTuple):
    code: int
    fields: dict[str, str]
    body: bytes
    remark: str


class Stored(NamedTuple):
    queue: int
    flag: int
    offset: int
    position: int
    retries: int
    body: bytes
    topic: str
    properties: dict[str, str]


def properties_text(properties):
    return "".join(f"{name}\x01{value}\x02" for name, value in properties.items())


def batch_of(*bodies, **properties):
    text = properties_text(properties).encode()
    parts = [struct.pack(">8xiI", 0, len(body)) + body + struct.pack(">H", len(text)) + text for body in bodies]
    return b"".join(struct.pack(">I", 4 + len(each)) + each for each in parts)


def stored_in(data):
    """Parse messages as the Java client does, with its signed lengths."""
    found = []
    while data:
        size, queue, flag, offset, position, retries, body_bytes = struct.unpack_from(">i8xiiqq36xi8xi", data)
        body, rest, data = data[88 : 88 + body_bytes], data[88 + body_bytes : size], data[size:]
        (topic_bytes,) = struct.unpack_from("b", rest)
        topic, rest = rest[1 : 1 + topic_bytes].decode(), rest[1 + topic_bytes :]
        assert struct.unpack_from(">h", rest)[0] == len(rest) - 2
        properties = dict(each.split("\x01") for each in rest[2:].decode().split("\x02") if each)
        found.append(Stored(queue, flag, offset, position, retries, body, topic, properties))
    return found


def naming(sent):
    """Return the fields by which a decision names the transaction of a send's reply, or of a check."""
    fields = sent.fields
    if "tranStateTableOffset" in fields:
        return {"transactionId": fields["transactionId"], "msgId": fields["msgId"], "fromTransactionCheck": "true"}
    offsets = {"tranStateTableOffset": fields["queueOffset"], "commitLogOffset": int(fields["msgId"][16:], 16)}
    return {"producerGroup": "shop", "msgId": fields["transactionId"], **offsets}


class Raw:
    """One connection. With `key`, as `KEYID:SECRET`, it signs its requests."""

    def __init__(self, reader, writer, key, encoding):
        self.writer, self.key, self.encoding = writer, key, encoding
        self.id = f"client-{next(IDS):04}"
        self.told = {Code.CHECK_TRANSACTION: asyncio.Queue(), Code.MEMBERS_CHANGED: asyncio.Queue()}
        self._replies = {}
        self.reading = asyncio.create_task(self._read(reader))

    @classmethod
    async def open(cls, port, key="", encoding=JSON, **options):
        return cls(*await asyncio.open_connection("127.0.0.1", port, **options), key, encoding)

    def close(self):
        self.reading.cancel()
        self.writer.close()

    def frame(self, code, body=b"", opaque=0, flag=IS_ONE_WAY, /, **named):
        fields = {name: str(value) for name, value in named.items()}
        if self.key:
            fields["AccessKey"], secret = self.key.split(":")
            content = "".join(value for _, value in sorted(fields.items())).encode() + body
            fields["Signature"] = base64.b64encode(hmac.digest(secret.encode(), content, "sha1")).decode()
        return encode(self.encoding, code, opaque, flag, fields, body)

    async def call(self, code, body=b"", /, **fields):
        body = json.dumps(body).encode() if isinstance(body, dict) else body
        return await self.ask(lambda opaque: self.frame(code, body, opaque, 0, **fields))

    async def ask(self, frame_of):
        reply = self._replies[opaque := next(IDS)] = asyncio.get_running_loop().create_future()
        self.writer.write(frame_of(opaque))
        async with asyncio.timeout(SECONDS):
            return await reply

    async def ok(self, code, body=b"", /, **fields):
        reply = await self.call(code, body, **fields)
        assert reply.code == Reply.OK, reply.remark
        return reply

    async def next(self, code):
        async with asyncio.timeout(SECONDS):
            return await self.told[code].get()

    def send(self, body=b"body", topic="orders", queue=0, system_flag=0, group="shop", **properties):
        text = properties_text({"UNIQ_KEY": f"ID{next(IDS)}"} | properties)
        return self.call(Code.SEND, body, a=group, b=topic, e=queue, f=system_flag, i=text)

    async def fill(self, *bodies, **options):
        for body in bodies:
            assert (reply := await self.send(body, **options)).code == Reply.OK, reply.remark

    async def beat(
        self, group="readers", topic="orders", tags="*", kind="PASSIVELY", model="CLUSTERING", start="LAST_OFFSET"
    ):
        consumer = {
            "groupName": group,
            "consumeType": f"CONSUME_{kind}",
            "messageModel": model,
            "consumeFromWhere": f"CONSUME_FROM_{start}",
            "subscriptionDataSet": [{"topic": topic, "subString": tags, "expressionType": "TAG"}],
        }
        await self.ok(Code.HEARTBEAT, {"clientID": self.id, "consumerDataSet": [consumer]})

    def on_queue(self, code, group="readers", topic="orders", queue=0, **fields):
        return self.call(code, consumerGroup=group, topic=topic, queueId=queue, **fields)

    def pull(self, offset=0, wait_ms=0, where=None, **named):
        stated = {} if where is None else {"expressionType": "SQL92", "subscription": where}
        fields = {"queueOffset": offset, "maxMsgNums": 32, "suspendTimeoutMillis": wait_ms} | stated | named
        return self.on_queue(Code.PULL, sysFlag=(6 if stated else 2) | ("commitOffset" in named), **fields)

    async def read(self, offset=0, **named):
        reply = await self.pull(offset, 20_000, **named)
        assert reply.code == Reply.OK, reply
        return stored_in(reply.body)

    async def commit(self, offset, **named):
        return (await self.on_queue(Code.COMMIT_OFFSET, commitOffset=offset, **named)).code

    async def offset(self, code=Code.STORED_OFFSET, **named):
        reply = await self.on_queue(code, **named)
        assert reply.code in (Reply.OK, Reply.NO_OFFSET), reply.remark
        return int(reply.fields["offset"]) if reply.code == Reply.OK else None

    def send_back(self, message, level=1, retries=16, group="readers"):
        place = {"group": group, "originTopic": message.topic, "offset": message.position}
        return self.call(Code.SEND_BACK, delayLevel=level, maxReconsumeTimes=retries, **place)

    async def members(self, group="readers"):
        reply = await self.call(Code.MEMBERS, consumerGroup=group)
        return json.loads(reply.body)["consumerIdList"] if reply.code == Reply.OK else None

    async def lock(self, *queues, code=Code.LOCK, topic="orders", group="readers"):
        asked = [{"topic": topic, "brokerName": "tallymq", "queueId": each} for each in queues]
        reply = await self.ok(code, {"consumerGroup": group, "clientId": self.id, "mqSet": asked})
        return [each["queueId"] for each in json.loads(reply.body)["lockOKMQSet"]]

    async def _read(self, reader):
        decoder = Decoder(lambda *_: True)
        try:
            while data := await reader.read(1 << 20):
                decoder.buffer += data
                while frame := decoder.decode():
                    header = frame.header
                    found = Response(header.code, header.fields, frame.body, header.remark or "")
                    if header.flag & IS_REPLY:
                        self._replies.pop(header.opaque).set_result(found)
                    else:
                        self.told[header.code].put_nowait(found)
        except OSError:
            pass
        for reply in self._replies.values():
            if not reply.done():
                reply.set_exception(EOFError())
