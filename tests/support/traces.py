"""Records the spans of one test."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.support.waiting import wait_for


class Traces:
    def __init__(self, provider: TracerProvider) -> None:
        self._exporter = InMemorySpanExporter()
        provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.span = provider.get_tracer("tests").start_as_current_span

    def finished(self) -> list[ReadableSpan]:
        """Return all spans that have ended."""
        return list(self._exporter.get_finished_spans())

    def named(self, name: str) -> list[ReadableSpan]:
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def wait(self, name: str, count: int = 1) -> list[ReadableSpan]:
        """Return the first `count` spans of this name, once they have ended."""
        wait_for(f"{count} spans {name!r}", lambda: len(self.named(name)) >= count)
        return self.named(name)[:count]

    def path(self, span: ReadableSpan) -> list[str]:
        """Return the names from the root of the span's trace down to the span."""
        if span.parent is None:
            return [span.name]

        def parent() -> ReadableSpan | None:
            ended = self._exporter.get_finished_spans()
            return next((each for each in ended if each.context.span_id == span.parent.span_id), None)

        return [*self.path(wait_for(f"the parent of {span.name!r}", parent)), span.name]


@contextmanager
def recorded(**options: object) -> Iterator[Traces]:
    """Set a global tracer provider for the block. OpenTelemetry's own setter works only once in a process."""
    provider = TracerProvider(shutdown_on_exit=False, **options)
    with mock.patch.object(trace, "_TRACER_PROVIDER", provider):
        yield Traces(provider)
