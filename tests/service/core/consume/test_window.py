"""The AIMD window: a consumer that acknowledges late gets fewer messages, so that it can finish them in time."""

from collections import deque

from tallymq.service.core.consume.window import LIMIT_FIRST, LIMIT_MAX, Window

LEASE_S = 8.0
CREDIT = 256


def late(window: Window, *times_s: float) -> None:
    for now_s in times_s:
        window.answered_late("one given before", 1, now_s, LEASE_S)


def test_a_consumer_that_was_never_late_is_not_limited() -> None:
    window = Window()
    window.given("a", 100_000, 0.0, LEASE_S)
    window.answered_in_time("a", 1, 1.0)
    assert window.capacity(1.0, 1 << 20) == 1 << 20
    assert window.end_s is None, "nothing is remembered of it"


def test_a_late_ack_limits_the_window_and_further_ones_halve_it_once_per_lease() -> None:
    window = Window()
    late(window, 0.0, 0.1, 7.9)
    assert window.capacity(7.9, CREDIT) == LIMIT_FIRST
    late(window, 8.0, 8.1)
    assert window.capacity(8.1, CREDIT) == LIMIT_FIRST // 2
    late(window, *(8.0 * number for number in range(2, 100)))
    assert window.capacity(900.0, CREDIT) == 1, "one message may always be held"


def test_held_messages_use_the_window_until_acknowledged_or_expired() -> None:
    window = Window()
    late(window, 0.0)
    window.given("a", 40, 1.0, LEASE_S)
    window.given("b", 24, 2.0, LEASE_S)
    assert window.capacity(2.0, CREDIT) == 0
    assert window.end_s == 9.0
    window.answered_late("b", 4, 2.0, LEASE_S)
    assert window.capacity(2.0, CREDIT) == 4
    assert window.capacity(9.0, CREDIT) == 44
    window.answered_in_time("a", 40, 9.5)
    assert window.capacity(9.5, CREDIT) == 44, "what was forgotten is not given back twice"


def test_timely_acks_grow_the_window_until_it_is_unlimited() -> None:
    window = Window()
    late(window, 0.0)
    now_s, rounds = 0.0, 0
    while window.is_limited:
        rounds += 1
        count = window.capacity(now_s, 1 << 20)
        assert count <= LIMIT_MAX
        window.given(rounds, count, now_s, LEASE_S)
        now_s += 1.0
        window.answered_in_time(rounds, count, now_s)
    assert rounds == 6, "64 doubled to 4,096"


def test_barely_timely_acks_grow_the_window_slowly() -> None:
    window = Window()
    late(window, 0.0)
    for number in range(2 * LIMIT_FIRST):
        window.given(number, 1, 0.0, LEASE_S)
        window.answered_in_time(number, 1, 7.0)
    assert window.capacity(7.0, 1 << 20) == LIMIT_FIRST + 1


def done_after(window: Window, seconds: float, answers_per_s: float) -> int:
    """A consumer that takes all it is given at once, and whose answers go through a line that is slow.

    Return how many were acknowledged in time. `CREDIT` messages are always waiting, for a second or for an
    acknowledgement.
    """
    line: deque[tuple[int, float]] = deque()
    done, number, now_s, ended_s = 0, 0, 0.0, 0.0
    while now_s < seconds:
        while len(line) < CREDIT and window.capacity(now_s, 1):
            number += 1
            window.given(number, 1, now_s, LEASE_S)
            line.append((number, now_s + LEASE_S))
        now_s += 1 / answers_per_s
        if not line:
            continue
        lease, ended_s = line.popleft()
        if now_s < ended_s:
            done += 1
            window.answered_in_time(lease, 1, now_s)
        else:
            window.answered_late(lease, 1, now_s, LEASE_S)
    return done


def test_a_backlog_longer_than_a_lease_degrades_without_collapsing() -> None:
    class Unlimited(Window):
        def answered_late(self, *_: object) -> None:
            pass

    # 256 messages at 9 per second take 28 s, and a lease lasts 8 s. These figures come from an overloaded machine.
    assert done_after(Unlimited(), 600.0, 9.0) < 9 * LEASE_S + 1, "and nothing more is ever done"
    assert done_after(Window(), 600.0, 9.0) > 0.85 * 600 * 9
