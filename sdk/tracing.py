"""Continues a message's OpenTelemetry trace in a `receive()` loop. See docs/guides/opentelemetry.md."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from tallymq._base.tracing import active
from tallymq.types import Message

__all__ = ["process_span"]


@contextmanager
def process_span(message: Message, *, group: str = "") -> Iterator[None]:
    """Run a block in a `process` span of the trace that sent the message. Without tracing it does nothing.

    Args:
        message: A message from `receive()`.
        group: The consumer group, for the span's attributes.

    Returns:
        A context manager. An exception that leaves it marks the span as failed.

    Example:
        for message in tally.receive("jobs", group="workers"):
            with process_span(message, group="workers"):
                run(message.json())
                message.ack()
    """
    spans = active()
    with nullcontext() if spans is None else spans.processing([message], group):
        yield
