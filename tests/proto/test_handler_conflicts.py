"""Which handlers count as different, when a conflict is reported, and when it ends."""

import pytest

from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.handler_conflicts import (
    CHANGED_CODE_LASTING_MS,
    CHANGED_CODE_MS,
    HANDLERS_MAX,
    LASTING_MS,
    LINGER_MS,
    Handler,
    LiveHandlers,
    conflict_message,
    handler_of,
)

PLACE = ("shop", "orders")
BILL, SHIP = Handler("billing.handle", "1"), Handler("shipping.handle", "2")


def live(*handlers):
    made = LiveHandlers()
    for handler in handlers:
        made.join(*PLACE, handler, 0)
    return made


def test_different_names_are_reported_at_once_and_last_after_a_while():
    handlers = live(SHIP, BILL, BILL)
    early, late = (conflict_message(handlers.conflict(*PLACE, now_ms)) for now_ms in (0, LASTING_MS))
    assert (early.is_lasting, late.is_lasting, late.duration_ms) == (False, True, LASTING_MS)
    assert "topic orders in group shop: billing.handle and shipping.handle." in late.message


def test_other_groups_and_topics_do_not_conflict():
    handlers = live(BILL)
    for place in (("shop", "returns"), ("acme/shop", "orders")):
        handlers.join(*place, SHIP, 0)
    assert handlers.conflicts(LASTING_MS) == []


@pytest.mark.parametrize(("name", "is_same"), [("shop.billing.handle", True), ("handle", True), ("ing.handle", False)])
def test_a_name_may_lack_its_packages(name, is_same):
    assert (live(BILL, Handler(name)).conflict(*PLACE, CHANGED_CODE_LASTING_MS) is None) == is_same


def test_different_code_under_one_name_is_reported_only_after_a_deployment_would_have_ended():
    handlers = live(Handler("main.handle", "1"), Handler("main.handle", "2"))
    assert handlers.conflict(*PLACE, CHANGED_CODE_MS - 1) is None
    early, late = (conflict_message(handlers.conflict(*PLACE, ms)) for ms in (CHANGED_CODE_MS, CHANGED_CODE_LASTING_MS))
    assert (early.is_lasting, late.is_lasting) == (False, True)
    assert "main.handle (code 1) and main.handle (code 2)" in late.message


def test_a_handler_that_starts_after_another_has_stopped_is_no_conflict():
    handlers = live(BILL)
    handlers.leave(*PLACE, BILL, 5)
    handlers.join(*PLACE, SHIP, 5)
    assert handlers.conflict(*PLACE, 6) is None


def test_a_conflict_stops_growing_when_a_handler_leaves_and_then_ends():
    handlers = live(BILL, SHIP)
    handlers.leave(*PLACE, BILL, 2_000)
    assert handlers.conflict(*PLACE, 1_999 + LINGER_MS).duration_ms == 2_000
    assert handlers.conflicts(2_000 + LINGER_MS) == []


def test_a_consumer_that_reopens_its_streams_does_not_restart_the_count():
    handlers = live(BILL, SHIP)
    for now_ms in range(1_000, LASTING_MS, 2_000):
        handlers.leave(*PLACE, BILL, now_ms)
        handlers.join(*PLACE, BILL, now_ms + 1_000)
    assert handlers.conflict(*PLACE, LASTING_MS).duration_ms == LASTING_MS


def test_a_report_stays_within_its_limits():
    handlers, place = LiveHandlers(), ("g" * 255, "t" * 255)
    counted = [handlers.join(*place, Handler("n" * 255, f"{number:064}"), 0) for number in range(HANDLERS_MAX + 1)]
    assert counted == [*[True] * HANDLERS_MAX, False]
    assert len(conflict_message(handlers.conflict(*place, CHANGED_CODE_MS)).message) <= 4_096


def test_a_stated_handler_is_validated_and_made_printable():
    assert handler_of(pb.SubscribeStart()) is None
    assert handler_of(pb.SubscribeStart(handler=pb.Handler(name="a\n\x1bé"))) == Handler("a??é")
    for handler in (pb.Handler(), pb.Handler(name="n" * 256), pb.Handler(name="n", code_digest="0" * 65)):
        with pytest.raises(Refused, match="handler"):
            handler_of(pb.SubscribeStart(handler=handler))
