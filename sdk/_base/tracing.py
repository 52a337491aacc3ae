"""The client's tracing hooks. They do nothing until the application has set an OpenTelemetry tracer provider.

This module never imports OpenTelemetry by itself: a program that has not imported it cannot have set a provider.
"""

import functools
import logging
import os
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, Concatenate

from tallymq._base.records import Outgoing

if TYPE_CHECKING:
    from tallymq._base.spans import Spans

log = logging.getLogger("tallymq")

DISABLED_VARIABLE = "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"
_HAS_PROVIDER_VARIABLE = "OTEL_PYTHON_TRACER_PROVIDER" in os.environ

Captured = Callable[[], AbstractContextManager[None]]
type FlowFunction[First, **Rest, Result] = Callable[Concatenate[First, Rest], Generator[Any, Any, Result]]


def active() -> Spans | None:
    """Return the maker of spans, or None if tracing is off."""
    if (trace := sys.modules.get("opentelemetry.trace")) is None:
        return None
    # Frameworks import OpenTelemetry without using it. Its getter then searches the environment, for 2 us per call.
    if getattr(trace, "_TRACER_PROVIDER", True) is None and not _HAS_PROVIDER_VARIABLE:
        return None
    # The getter is missing while another thread is still importing the module.
    get_provider = getattr(trace, "get_tracer_provider", None)
    return None if get_provider is None else _spans_of(get_provider())


@functools.lru_cache(maxsize=1)
def _spans_of(provider: Any) -> Spans | None:  # noqa: ANN401 - a TracerProvider
    disabled = {name.strip().lower() for name in os.environ.get(DISABLED_VARIABLE, "").split(",")}
    if type(provider).__name__ in ("ProxyTracerProvider", "NoOpTracerProvider") or "tallymq" in disabled:
        return None
    try:
        from tallymq._base.spans import Spans

        return Spans(provider)
    except Exception as error:  # noqa: BLE001 - a wrong OTEL_PROPAGATORS, for example, must not stop messaging
        log.warning("Tracing is off, because OpenTelemetry failed: %s: %s", type(error).__name__, error)
        return None


def created(message: Outgoing) -> Outgoing:
    """Add the trace context of its creation to a message that waits for a database commit, and return the message."""
    spans = active()
    return message if spans is None else spans.created(message)


def flow[First, **Rest, Result](
    method: str,
) -> Callable[[FlowFunction[First, Rest, Result]], FlowFunction[First, Rest, Result]]:
    """Decorate a flow so that, while tracing is on, this method of `Spans` runs it: `method(flow, *arguments)`."""

    def decorate(plain: FlowFunction[First, Rest, Result]) -> FlowFunction[First, Rest, Result]:
        @functools.wraps(plain)
        def run(first: First, /, *rest: Rest.args, **named: Rest.kwargs) -> Generator[Any, Any, Result]:
            if (spans := active()) is None:
                return plain(first, *rest, **named)
            traced: Generator[Any, Any, Result] = getattr(spans, method)(plain, first, *rest, **named)
            return traced

        return run

    return decorate


@contextmanager
def suppressed() -> Iterator[None]:
    """Keep instrumented drivers from tracing the client's own statements, each of which would start a trace."""
    # Every instrumentation imports this module. It does not matter whether the client's own spans are on.
    with getattr(sys.modules.get("opentelemetry.instrumentation.utils"), "suppress_instrumentation", nullcontext)():
        yield


def captured() -> Captured:
    """Return a function whose block runs in the present trace context, also later or in another thread or task."""
    spans = active()
    return nullcontext if spans is None else spans.captured()


def carried[**Rest, Result](function: Callable[Rest, Result]) -> Callable[Rest, Result]:
    """Return a function that runs in the current trace context, also in another thread."""
    in_trace = captured()

    def run(*arguments: Rest.args, **named: Rest.kwargs) -> Result:
        with in_trace():
            return function(*arguments, **named)

    return function if in_trace is nullcontext else run
