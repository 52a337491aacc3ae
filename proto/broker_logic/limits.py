"""The rate limits and pauses that operators set, as the server and `memory://` enforce them. No clock is read here."""

from collections.abc import Hashable

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.rates import HOUR_S
from tallymq.txn.model.answers import GroupInfo, TopicInfo

RATE_MAX = 1_000_000_000
BURST_S = 1.0
"""Unused rate is saved for this long."""
PAUSED_RETRY_MS = 1_000
RETRY_MS_MIN, RETRY_MS_MAX = 50, 5_000
"""The upper bound lets waiting producers notice that a limit was raised."""
PRUNE_SIZE_MIN = 1_024


class Buckets:
    """Token buckets that can go into debt, so that a batch of any size passes and the average rate still holds.

    `share` is the part of `rate` that this node may use. A changed rate starts with a full bucket.
    """

    def __init__(self) -> None:
        self._empty_s: dict[tuple[Hashable, float], float] = {}
        """When each bucket was, or will be, at zero tokens."""
        self._prune_size = PRUNE_SIZE_MIN

    def credit_s(self, key: Hashable, rate: float, now_s: float) -> float:
        """Return a bucket's tokens, as the time in which they accrue. It is negative for a debt."""
        return min(BURST_S, now_s - self._empty_s.get((key, rate), now_s - BURST_S))

    def take(self, key: Hashable, rate: float, share: float, messages: int, now_s: float) -> None:
        """Take the tokens for some messages. A negative number gives them back."""
        self._empty_s[key, rate] = now_s - self.credit_s(key, rate, now_s) + messages / (rate * share)
        if len(self._empty_s) > self._prune_size:
            self._empty_s = {each: empty_s for each, empty_s in self._empty_s.items() if empty_s > now_s - BURST_S}
            self._prune_size = max(PRUNE_SIZE_MIN, 2 * len(self._empty_s))


class TopicLimits:
    """Enforces the pauses and rates of topics."""

    def __init__(self) -> None:
        self._buckets = Buckets()

    def error(self, topic: TopicInfo, now_s: float) -> Refused | None:
        """Return why a topic accepts no messages now, if so."""
        name, rate = topic.name, topic.options.max_rate
        if topic.options.paused:
            return Refused(Error.TOPIC_PAUSED, name, retry_after_ms=PAUSED_RETRY_MS, topic=name)
        if rate and (credit_s := self._buckets.credit_s(topic.topic_id, rate, now_s)) <= 0:
            wait_ms = min(max(RETRY_MS_MIN, 1 - int(credit_s * 1_000)), RETRY_MS_MAX)
            return Refused(Error.TOPIC_THROTTLED, f"{name}: {rate:,} messages/s", retry_after_ms=wait_ms, topic=name)
        return None

    def count(self, topic: TopicInfo, share: float, messages: int, now_s: float) -> None:
        """Count accepted messages against their topic's rate."""
        if topic.options.max_rate:
            self._buckets.take(topic.topic_id, topic.options.max_rate, share, messages, now_s)


Rates = tuple[tuple[tuple[str, str], float], ...]
"""The limits on a group's deliveries from a topic. Each has a key, (group, topic or ""), and messages per second."""


def rates_of(group: GroupInfo | None, topic: str) -> Rates:
    """Return the rate of the whole group and its rate on the topic, as far as they are set."""
    if group is None:
        return ()
    options = (each for each in group.options if each.max_rate and each.topic in ("", topic))
    return tuple(((group.name, each.topic), each.max_rate_per_hour / HOUR_S or each.max_rate) for each in options)


class GroupLimits:
    """Enforces the rates of groups."""

    def __init__(self) -> None:
        self._buckets = Buckets()

    def allowance(self, rates: Rates, share: float, now_s: float) -> tuple[int, float]:
        """Return how many messages may be leased now and, if none, how long to wait before asking again."""
        found = [(self._buckets.credit_s(key, rate, now_s), rate) for key, rate in rates]
        least_s = min(credit_s for credit_s, _ in found)
        if least_s <= 0:
            return 0, min(max(RETRY_MS_MIN / 1_000, -least_s), BURST_S)
        # One message may go into debt, because a bucket never holds a whole token at less than one per second.
        return max(1, min(int(credit_s * rate * share) for credit_s, rate in found)), 0.0

    def count(self, rates: Rates, share: float, messages: int, now_s: float) -> None:
        """Count leased messages. A negative number gives back what was counted in advance."""
        for key, rate in rates:
            self._buckets.take(key, rate, share, messages, now_s)
