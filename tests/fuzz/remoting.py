"""The fuzz target for what a client of RocketMQ's remoting protocol sends."""

import zlib
from contextlib import suppress

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.model import Delivered
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.records import encode_records
from tallymq.service.features.remoting.front import incoming
from tallymq.service.features.remoting.front.codes import Code, Rejected
from tallymq.service.features.remoting.front.frames import BINARY, JSON, Decoder, Frame, Violation, encode
from tallymq.service.features.remoting.front.names import topic_name
from tallymq.service.features.remoting.front.outgoing import Where, encode_delivery
from tallymq.service.features.remoting.front.signatures import signed_content
from tallymq.txn.model.answers import TopicInfo
from tests.service.features.remoting.raw import batch_of, properties_text, stored_in

NOW_MS = 1_000_000


def read_frames(data: bytes) -> None:
    """The frames do not depend on how the bytes arrive, each can be answered, and what is accepted can be delivered."""
    frames = _decoded([data])
    assert frames == _decoded([data[at : at + 7] for at in range(0, len(data), 7)])
    for frame in filter(None, frames):
        header, body = frame.header, frame.body or b""
        fields = header.fields or {}
        signed_content(fields, body, header.language)
        (echo,) = _decoded([encode(frame.encoding, 0, header.opaque, 1, fields)])
        assert echo is None or (echo.header.opaque, echo.header.fields) == (header.opaque, fields)
        with suppress(Refused, Rejected):
            body = incoming.plain(body, incoming.number_of(fields.get("f", "0"), "f"))
            single = incoming.Sent(incoming.properties_of(fields.get("i", "")), body, 0)
            for sent in incoming.unbatched(body) if header.code == Code.SEND_BATCH else [single]:
                _deliver(sent, topic_name(fields.get("b", ""), fields.get("ns", "")))


def _deliver(sent: incoming.Sent, name: str) -> None:
    topic = TopicInfo(name, 1, (0, 0), 0, 0, False, 0, False, ordered_by_key=True)
    (record,) = encode_records([incoming.message_of(sent, incoming.Origin(topic, 1, "::1", 0, NOW_MS))], NOW_MS)
    records = frames_pb2.RawRecordBatch(records=[record]).SerializeToString()
    delivered = Delivered(name, 1, 0, 1, 1, 0, 0, 1, 1, (), 0, NOW_MS, 0, records, False, False, False)
    (found,) = stored_in(b"".join(encode_delivery(delivered, Where(name.encode(), bytes(8)))))
    assert (found.body, found.flag) == (sent.body, sent.flag)


def _decoded(parts: list[bytes]) -> list[Frame | None]:
    """Return the frames, and None for a violation."""
    decoder, found = Decoder(lambda _, size: size % 2 == 0), []
    try:
        for part in parts:
            decoder.buffer += part
            while (frame := decoder.decode()) is not None:
                found.append(frame)
    except Violation:
        found.append(None)
    return found


def frame_seeds() -> list[bytes]:
    send = {"b": "acme%orders", "i": properties_text({"UNIQ_KEY": "A", "KEYS": "a b", "DELAY": "3", "n": "é"})}
    return [
        encode(JSON, Code.ROUTE, 1, 0, {"topic": "orders"}) + encode(JSON, Code.SEND, 2, 2, send, b"body"),
        encode(BINARY, Code.SEND, 3, 0, send | {"f": "769"}, zlib.compress(b"body" * 9), "remark"),
        encode(BINARY, Code.SEND_BATCH, 4, 0, {"b": "orders"}, batch_of(b"a", b"", TAGS="t", TIMER_DELAY_MS="5")),
    ]
