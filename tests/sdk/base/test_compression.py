"""Handlers receive the original body, whether this SDK or another producer compressed it."""

import secrets
import sqlite3
import sys
import threading
from collections.abc import Callable
from compression import zstd

import lz4.frame
import pytest

from tallymq import ConfigurationError, DecodeError, HalfMessage, Message, Retry, Tally
from tallymq._base.compression import COMPRESS_BYTES_MIN, PLAIN_BYTES_MAX, plain_body
from tallymq._base.records import RECORD_BYTES_MAX, Outgoing, outgoing
from tallymq._consume import consumer, received
from tallymq._runtime import flows
from tallymq.memory import Broker
from tallymq.proto import messaging_pb2
from tallymq.types import Decision
from tests.support.sdk.banks import Bank
from tests.support.sdk.brokers import Place
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")

NAMES = pytest.mark.parametrize("name", ["zstd", "lz4"])
NUMBERS = {"zstd": messaging_pb2.COMPRESSION_ZSTD, "lz4": messaging_pb2.COMPRESSION_LZ4}
TEXT = "from Li Lei to Han Meimei, 100 yuan; " * 100
PLAIN = TEXT.encode()


def zstd_stream(plain: bytes) -> bytes:
    """Compress as a streaming producer does: the frame does not state the uncompressed size."""
    stream = zstd.ZstdCompressor()
    return stream.compress(plain) + stream.flush()


COMPRESS: dict[str, tuple[Callable[[bytes], bytes], ...]] = {
    "zstd": (zstd.compress, zstd_stream),
    "lz4": (lz4.frame.compress, lambda plain: lz4.frame.compress(plain, store_size=False)),
}


def compressed(name: str, body: bytes, plain_bytes: int) -> messaging_pb2.Record:
    return messaging_pb2.Record(body=body, compression=NUMBERS[name], plain_bytes=plain_bytes)


def record_of(sent: Outgoing) -> messaging_pb2.Record:
    return messaging_pb2.Record.FromString(sent.record)


@NAMES
def test_a_body_is_read_as_the_libraries_made_it(name: str) -> None:
    for compress in COMPRESS[name]:
        assert plain_body(compressed(name, compress(PLAIN), len(PLAIN))) == PLAIN


@NAMES
def test_what_does_not_decompress_to_what_was_stated_is_a_decode_error(name: str) -> None:
    for compress in COMPRESS[name]:
        body = compress(PLAIN)
        for damaged, size in (
            (b"no frame at all", 15),
            (body[:-9], len(PLAIN)),
            (body, len(PLAIN) - 1),
            (body, len(PLAIN) + 1),
            (body, PLAIN_BYTES_MAX + 1),
            (b"", 1),
        ):
            with pytest.raises(DecodeError):
                plain_body(compressed(name, damaged, size))
    with pytest.raises(DecodeError, match="does not know"):
        plain_body(messaging_pb2.Record(body=b"x", compression=77, plain_bytes=1))


@NAMES
def test_only_what_gets_smaller_is_compressed(name: str) -> None:
    sent = record_of(outgoing("t", TEXT, name))
    assert (sent.compression, sent.plain_bytes, len(sent.body) < 300) == (NUMBERS[name], len(PLAIN), True)
    assert plain_body(sent) == PLAIN
    for body in (b"a" * (COMPRESS_BYTES_MIN - 1), secrets.token_bytes(4_000)):
        found = record_of(outgoing("t", body, name))
        assert (found.body, found.compression, found.plain_bytes) == (body, 0, 0)
    # A body may be larger than a frame as long as its compressed form fits.
    assert plain_body(record_of(outgoing("t", b"a" * 2 * RECORD_BYTES_MAX, name)))


@pytest.mark.parametrize(("name", "cure"), [("zstd", "built with libzstd"), ("lz4", "pip install 'lz4'")])
def test_without_the_library_the_cure_is_named(name: str, cure: str, monkeypatch: pytest.MonkeyPatch) -> None:
    record = compressed(name, COMPRESS[name][0](PLAIN), len(PLAIN))
    monkeypatch.setitem(sys.modules, {"zstd": "compression", "lz4": "lz4.frame"}[name], None)
    with pytest.raises(ConfigurationError, match=cure):
        Tally("memory://", compression=name)
    with pytest.raises(DecodeError, match=cure):
        plain_body(record)


def test_zstd_needs_no_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "zstandard", None)
    assert plain_body(record_of(outgoing("t", TEXT, "zstd"))) == PLAIN


def test_an_unknown_compression_is_rejected_at_once() -> None:
    with pytest.raises(ConfigurationError, match="gzip"):
        Tally("memory://", compression="gzip")


@NAMES
def test_handlers_get_what_was_published(backend: Place, backend_topic: str, bank: Bank, name: str) -> None:
    alone: list[Message] = []
    together: list[Message] = []
    path = bank("lilei")
    with Tally(backend.url, group="bank", checker=f"sqlite:///{path}", compression=name) as tally:
        tally.consumer(backend_topic, group="alone", concurrency=1)(alone.append)
        tally.consumer(backend_topic, group="together", concurrency=1, batch=10)(together.extend)
        tally.publish(backend_topic, {"text": TEXT}, key="k")
        connection = sqlite3.connect(path)
        with tally.transaction(connection) as tx:
            tx.publish(backend_topic, TEXT, key="k")
        connection.close()
        tally.prepare(backend_topic, PLAIN, key="k").commit()
        tally.publish(backend_topic, b"small", key="k")
        tally.start()
        wait_for("all", lambda: len(alone) == len(together) == 4)
    for seen in (alone, together):
        assert (seen[0].json(), seen[1].text(), seen[2].body) == ({"text": TEXT}, TEXT, PLAIN)
        assert seen[3].body == b"small"


def test_a_handlers_batch_is_limited_by_its_decompressed_size(
    backend: Place, backend_topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumer, "BATCH_BYTES_MAX", 2 * len(PLAIN))
    threads: list[str] = []

    def plain_body_and_note(record: messaging_pb2.Record) -> bytes:
        threads.append(threading.current_thread().name)
        return plain_body(record)

    monkeypatch.setattr(received, "plain_body", plain_body_and_note)
    batches: list[list[bytes]] = []
    with Tally(backend.url, compression="zstd") as tally:
        for number in range(9):
            tally.publish(backend_topic, b"%d" % number + PLAIN[1:], key="k")
        tally.consumer(backend_topic, group="readers", concurrency=1, batch=10)(
            lambda messages: batches.append([message.body[:1] for message in messages])
        )
        tally.start()
        wait_for("all", lambda: sum(map(len, batches)) == 9)
    assert [first for batch in batches for first in batch] == [b"%d" % number for number in range(9)]
    assert max(map(len, batches)) <= 2
    # Decompression runs in the worker's thread, because the event loop must keep extending leases.
    assert all(name.startswith(f"tallymq-{backend_topic}") for name in threads)


@NAMES
def test_a_body_that_does_not_decompress_becomes_a_dead_letter_and_blocks_nothing(
    backend: Place, backend_topic: str, name: str
) -> None:
    seen: list[Message] = []
    with Tally(backend.url) as tally:
        tally.consumer(backend_topic, group="readers", concurrency=1, batch=10, retry=Retry(1))(seen.extend)
        for body in (b"damaged", COMPRESS[name][0](PLAIN)):
            record = compressed(name, body, len(PLAIN)).SerializeToString()
            tally._drive(flows.publish(Outgoing(backend_topic, b"", record), 30))
        tally.start()
        wait_for("the good one", lambda: seen)
        wait_for("the dead letter", lambda: backend.dead_letters(backend_topic, "readers"))
    assert [message.body for message in seen] == [PLAIN]
    ((_queue, _offset, attempts, reason),) = backend.dead_letters(backend_topic, "readers")
    assert (attempts, reason.startswith("DecodeError: The body does not decompress")) == (1, True)


def test_a_check_sees_what_was_published(backend: Place, backend_topic: str) -> None:
    asked: list[HalfMessage] = []

    with Tally(backend.url, group="bank", compression="zstd") as tally:

        @tally.check(backend_topic)
        def decide(half: HalfMessage) -> Decision:
            asked.append(half)
            return Decision.COMMIT

        tally.prepare(backend_topic, TEXT)

        def look() -> bool:
            backend.pass_time(1.0)
            return bool(asked)

        wait_for("the check", look)
    assert asked[0].text() == TEXT


def test_the_memory_broker_returns_the_original_body() -> None:
    with Broker() as broker, Tally(broker.url, compression="lz4") as tally:
        tally.publish("transfers", TEXT)
        assert [message.text() for message in broker.messages("transfers")] == [TEXT]
