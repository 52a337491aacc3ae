"""Makes spans by OpenTelemetry's messaging conventions. Only `tracing.active` imports this module.

The trace context is stored in the record's headers, so it stays with the message through a half message, an outbox row,
a delay, redelivery and a redrive. A flow is a generator that others resume, so its span is never made current.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Protocol

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode, TracerProvider

from tallymq._base.flows import Flow
from tallymq._base.records import HEADER_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MAX, Outgoing
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2
from tallymq.types import DeliveryPath, HalfMessage, Message, Receipt, RetryLater

log = logging.getLogger("tallymq")

LINKS_MAX = 128
SPARE_HEADERS, SPARE_BYTES = 2, 256
"""Space left for the client's own headers, which are added later."""

Attributes = dict[str, Any]


class Handle(Protocol):
    """A stored half message."""

    @property
    def id(self) -> str:
        """The message id."""

    @property
    def queue(self) -> int:
        """Its queue."""


class Storable(Protocol):
    """The messages of a database transaction."""

    outgoing: list[Outgoing]
    delivery_path: DeliveryPath | None


class Spans:
    """The spans of one tracer provider."""

    def __init__(self, provider: TracerProvider) -> None:
        self._tracer = provider.get_tracer("tallymq")

    # Producers

    def publish(self, plain: Callable[..., Flow[Receipt]], message: Outgoing, *rest: object) -> Flow[Receipt]:
        """Run the flow that publishes a message."""
        return self._send("send", plain, message, rest)

    def prepare(self, plain: Callable[..., Flow[Handle]], message: Outgoing, *rest: object) -> Flow[Handle]:
        """Run the flow that stores a half message."""
        return self._send("prepare", plain, message, rest)

    def _send(self, name: str, plain: Callable[..., Flow[Any]], message: Outgoing, rest: Sequence[object]) -> Flow[Any]:
        record = messaging_pb2.Record.FromString(message.record)
        # A context that the application put into the headers stays as it is.
        links = _links([_context_of_record(record)])
        span = self._start(name, "send", SpanKind.CLIENT if links else SpanKind.PRODUCER, message.topic, {}, links)
        with _ending(span):
            stored = yield from plain(message if links else _injected(message, record, span), *rest)
            span.set_attributes(_identity(stored))
            return stored

    def decide(self, plain: Callable[..., Flow[None]], handle: Handle, commit: bool, *rest: object) -> Flow[None]:
        """Run the flow that commits or rolls back a half message."""
        with _ending(self._start("commit" if commit else "rollback", "settle", SpanKind.CLIENT, "", _identity(handle))):
            yield from plain(handle, commit, *rest)

    def created(self, message: Outgoing) -> Outgoing:
        """Return the message with the context of a new create span."""
        record = messaging_pb2.Record.FromString(message.record)
        if _links([_context_of_record(record)]):
            return message
        with _ending(self._start("create", "create", SpanKind.PRODUCER, message.topic, {})) as span:
            return _injected(message, record, span)

    def store(self, plain: Callable[[Storable], Flow[None]], work: Storable) -> Flow[None]:
        """Run the flow that stores a database transaction's messages, in the broker or in the outbox."""
        topics = {each.topic for each in work.outgoing}
        links = _links(_context_of_record(messaging_pb2.Record.FromString(each.record)) for each in work.outgoing)
        attributes = {"messaging.batch.message_count": len(work.outgoing)}
        topic = topics.pop() if len(topics) == 1 else ""
        with _ending(self._start("prepare", "send", SpanKind.CLIENT, topic, attributes, links)) as span:
            yield from plain(work)
            if work.delivery_path is not None:
                span.set_attribute("messaging.tallymq.delivery_path", work.delivery_path.name.lower())

    # Consumers

    def received(self, message: Message, group: str, began_ns: int) -> None:
        """Record that a pulled message, awaited since `began_ns`, was passed to the application."""
        links, attributes = _links([_context_of(message.headers)]), _delivery([message], group, is_batch=False)
        self._start("receive", "receive", SpanKind.CLIENT, message.topic, attributes, links, None, began_ns).end()

    @contextmanager
    def processing(
        self,
        messages: Sequence[Message | HalfMessage],
        group: str,
        *,
        is_batch: bool = False,
        not_errors: tuple[type[Exception], ...] = (),
    ) -> Iterator[Span]:
        """Make a process span current. It continues a single message's trace, or links to the traces of several."""
        contexts = [_context_of(each.headers) for each in messages[:LINKS_MAX]]
        # The parent is never the current context, which a worker's task has inherited from whichever call started the
        # client.
        parent = contexts[0] if len(messages) == 1 else Context()
        name = "check" if isinstance(messages[0], HalfMessage) else "process"
        attributes = _delivery(messages, group, is_batch=is_batch)
        span = self._start(name, "process", SpanKind.CONSUMER, messages[0].topic, attributes, _links(contexts), parent)
        with _ending(span, (RetryLater, *not_errors)), _attached(trace.set_span_in_context(span, parent)):
            yield span

    def captured(self) -> Callable[[], AbstractContextManager[None]]:
        """See `tracing.captured`. Other context variables, such as Django's, stay behind."""
        return partial(_attached, context.get_current())

    def _start(
        self,
        name: str,
        operation_type: str,
        kind: SpanKind,
        topic: str,
        attributes: Attributes,
        links: Sequence[Link] = (),
        parent: Context | None = None,
        began_ns: int | None = None,
    ) -> Span:
        common = {
            "messaging.system.name": "tallymq",
            # The earlier name, which many backends still look for.
            "messaging.system": "tallymq",
            "messaging.operation.name": name,
            "messaging.operation.type": operation_type,
        } | ({"messaging.destination.name": topic} if topic else {})
        return self._tracer.start_span(f"{name} {topic}".rstrip(), parent, kind, common | attributes, links, began_ns)


@contextmanager
def _ending(span: Span, not_errors: tuple[type[Exception], ...] = ()) -> Iterator[Span]:
    """End the span with the block, and record an exception that leaves it."""
    try:
        yield span
    except not_errors as outcome:
        span.set_attribute("messaging.tallymq.outcome", type(outcome).__name__)
        raise
    except BaseException as error:
        name = error.name if isinstance(error, TallyError) and error.name else type(error).__qualname__
        span.set_attribute("error.type", name)
        span.set_status(Status(StatusCode.ERROR, name))
        if isinstance(error, Exception):
            span.record_exception(error)
        raise
    finally:
        span.end()


@contextmanager
def _attached(current: Context) -> Iterator[None]:
    token = context.attach(current)
    try:
        yield
    finally:
        context.detach(token)


def _identity(message: Handle) -> Attributes:
    return {"messaging.message.id": message.id, "messaging.destination.partition.id": str(message.queue)}


def _delivery(messages: Sequence[Message | HalfMessage], group: str, *, is_batch: bool) -> Attributes:
    attributes: Attributes = {"messaging.consumer.group.name": group} if group else {}
    if is_batch:
        attributes["messaging.batch.message_count"] = len(messages)
    if len(messages) == 1:
        (only,) = messages
        attributes |= _identity(only)
        attributes |= {"messaging.message.body.size": len(only.body), "messaging.tallymq.attempt": only.attempt}
    return attributes


def _links(contexts: Iterable[Context]) -> list[Link]:
    found = (trace.get_current_span(each).get_span_context() for each in islice(contexts, LINKS_MAX))
    return [Link(each) for each in found if each.is_valid]


def _context_of_record(record: messaging_pb2.Record) -> Context:
    return _context_of({header.name: header.value for header in record.headers})


def _context_of(headers: Mapping[str, bytes]) -> Context:
    """Return the context in a message's headers. It is empty if there is none, or if it is malformed."""
    if not headers:
        return Context()
    try:
        carrier = {name.lower(): value.decode("utf-8", "replace") for name, value in headers.items()}
        return propagate.extract(carrier, Context())
    except Exception as error:  # noqa: BLE001 - a header must not make its message undeliverable
        log.debug("A message's trace context cannot be read: %s", type(error).__name__)
        return Context()


def _injected(message: Outgoing, record: messaging_pb2.Record, span: Span) -> Outgoing:
    """Return the message with the span's context in its headers, or unchanged if that would exceed a limit."""
    carrier: dict[str, str] = {}
    propagate.inject(carrier, trace.set_span_in_context(span))
    taken = {header.name for header in record.headers}
    for name, value in carrier.items():
        if name not in taken:
            record.headers.add(name=name, value=value.encode())
    header_bytes = sum(len(header.name.encode()) + len(header.value) for header in record.headers)
    spare_bytes = min(HEADER_BYTES_MAX - header_bytes, RECORD_BYTES_MAX - record.ByteSize())
    if len(record.headers) > HEADERS_MAX - SPARE_HEADERS or spare_bytes < SPARE_BYTES:
        return message
    return replace(message, record=record.SerializeToString())
