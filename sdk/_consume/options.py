"""Validates the options that `consumer()` and `receive()` share.

A new option needs a field in `SubscribeOptions`, a parameter here and a field in `ConsumerSpec`. Both calls, and
Django's `consumer`, then have it.
"""

from tallymq._base import times
from tallymq._base.records import check_name
from tallymq._base.settings import check_seconds
from tallymq._consume.puller import PullSpec
from tallymq._consume.spec import ConsumerSpec, Ordered
from tallymq.exceptions import ConfigurationError, refusal_error
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.refusals import Error
from tallymq.types import Retry, Time

PREFETCH_MAX = 65_536
FILTER_BYTES_MAX = {"tags": 1_024, "where": 2_048}
WAIT_S_MAX = 86_400
LEASE_S_MIN = LEASE_MS_MIN // 1_000
LEASE_S_MAX = LEASE_MS_MAX // 1_000


def subscribe_spec(
    topic: str,
    group: str,
    *,
    retry: Retry | None = None,
    ordered: Ordered = None,
    lease_s: float = 30.0,
    start_at: Time | None = None,
    prefetch: object = None,
    tags: object = None,
    where: object = None,
    broadcast: bool = False,
) -> ConsumerSpec:
    """Return the spec of a consumer that has one worker and no handler yet. Raises ConfigurationError, IllegalName."""
    check_name(topic, "Topic")
    _check_group(group, retry, broadcast=broadcast)
    if start_at is None:
        start_at = "latest" if broadcast else "earliest"
    if not isinstance(retry, Retry | None):
        raise ConfigurationError(f"retry is a Retry, not {retry!r}.", hint='Write retry=Retry(16, "1s..5m").')
    start_at_ms = 0 if start_at in ("earliest", "latest") else _start_time_ms(start_at)
    if ordered not in {None, "key"}:
        raise ConfigurationError(f'ordered is None or "key", not {ordered!r}.')
    if not LEASE_S_MIN <= lease_s <= LEASE_S_MAX:
        raise ConfigurationError(f"lease_s is {LEASE_S_MIN:g} to {LEASE_S_MAX:g}, not {lease_s}.")
    if prefetch is not None and not (isinstance(prefetch, int) and 1 <= prefetch <= PREFETCH_MAX):
        raise ConfigurationError(f"prefetch is 1 to {PREFETCH_MAX:,}, or None to follow the handler, not {prefetch!r}.")
    return ConsumerSpec(
        topic=topic,
        group=group,
        handler=_no_handler,
        retry=retry,
        concurrency=1,
        ordered=ordered,
        lease_ms=round(lease_s * 1000),
        from_start=start_at == "earliest",
        start_at_ms=start_at_ms,
        source=None,
        prefetch=prefetch,
        tags=filter_text("tags", tags),
        where=filter_text("where", where),
        broadcast=broadcast,
    )


def _start_time_ms(start_at: Time) -> int:
    try:
        return times.time_ms("start_at", start_at)
    except ConfigurationError as error:
        raise ConfigurationError(
            f'start_at is "earliest", "latest" or a time, not {start_at!r}.', hint=error.hint
        ) from None


def filter_text(name: str, given: object) -> str:
    """Return `tags=` or `where=` as text for the broker, which checks the syntax. Raises ConfigurationError."""
    if given is None:
        return ""
    if not isinstance(given, str):
        hint = """Write tags="paid || refunded" or where="region = 'eu'"."""
        raise ConfigurationError(f"{name} is text, not {given!r}.", hint=hint)
    try:
        size, size_max = len(given.encode()), FILTER_BYTES_MAX[name]
    except UnicodeEncodeError:
        raise ConfigurationError(f"{name} is not valid Unicode.") from None
    if size > size_max:
        raise ConfigurationError(f"{name} has {size:,} bytes, and at most {size_max:,} are allowed.")
    return given


def _check_group(group: str, retry: object, *, broadcast: object) -> None:
    if not isinstance(broadcast, bool):
        raise ConfigurationError(f"broadcast is True or False, not {broadcast!r}.")
    if not broadcast:
        if group == "":
            raise refusal_error(Error.ILLEGAL_NAME, "A consumer needs group=, or a client with service=.")
        check_name(group, "Consumer group")
    elif group or retry is not None:
        raise ConfigurationError(
            "A broadcast consumer has no group and no retries.", hint="Leave out group= and retry=, or broadcast=."
        )


def pull_spec(consumer: ConsumerSpec, limit: object, idle_timeout_s: float | None, hold_s: float | None) -> PullSpec:
    """Add the options that only `receive()` has. Raises ConfigurationError."""
    if limit is not None and not (isinstance(limit, int) and limit >= 1):
        raise ConfigurationError(f"limit is a whole number from 1, or None for no limit, not {limit!r}.")
    for name, value in (("hold_s", hold_s), ("idle_timeout_s", idle_timeout_s)):
        if value is None:
            continue
        check_seconds(name, value)
        if not 0 < value <= WAIT_S_MAX:
            raise ConfigurationError(f"{name} is above 0 and at most {WAIT_S_MAX:,}, not {value}.")
    return PullSpec(consumer, limit, idle_timeout_s, hold_s)


def _no_handler() -> None:
    """Stand in until `consumer()` sets the handler. `receive()` never calls one."""
