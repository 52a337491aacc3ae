"""When a consumer's filter mark makes it wait, and which messages its horizon stops."""

import math

import pytest

from tallymq.proto.broker_logic.database_relations import Database
from tallymq.proto.broker_logic.filter_marks import KnownFilter, Mark, known_filter
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.group_claims import Claim, GroupClaims
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.types import GroupOptions

LOST = ((100_000, 200_000),)


def mark_of(*changes):
    """Return the mark of an inbox that has seen these tags, each with the time of its change."""
    mark = ""
    for tags, time_ms in changes:
        mark = KnownFilter(Filter(tags), time_ms).mark_after(mark)
    return mark


def group(*options):
    return GroupInfo("g", 1, 1, 1, 1, options=options)


@pytest.mark.parametrize(
    ("tags", "time_ms", "is_lost"),
    [("b", 150_000, True), ("", 150_000, True), ("a", 150_000, False), ("b", 70_000, False), ("b", 250_000, False)],
)
def test_only_another_filter_from_the_lost_time_is_lost(tags, time_ms, is_lost):
    assert KnownFilter(Filter("a"), 50_000, LOST).lacks(mark_of((tags, time_ms))) == is_lost


def test_a_mirrored_group_that_has_left_the_topic_since_lacks_nothing():
    info = group(GroupOptions(mirrored_until_ms=300_000), GroupOptions("t", left_ms=200_000))

    assert not known_filter(info, "g", "t", None).lacks(mark_of(("a", 150_000)))


@pytest.mark.parametrize(
    ("changes", "horizon_s"),
    [
        ([("", 1_000), ("a", 2_000)], 0),
        ([("a", 1_000), ("a", 2_000)], 0),
        ([("a", 1_000), ("b", 1_001)], 2),
        ([("a", 1_000), ("", 2_000), ("b", 3_000)], 2),
    ],
)
def test_the_horizon_is_the_end_of_the_last_other_filter(changes, horizon_s):
    assert Mark.parse(mark_of(*changes)).horizon_s == horizon_s


def test_a_lost_filter_that_the_operator_replaces_has_ended_with_the_restore():
    mark = KnownFilter(Filter(), 250_000, LOST).mark_after(mark_of(("a", 150_000)))

    assert Mark.parse(mark).horizon_s == 200


def test_a_change_of_the_filter_in_the_code_has_a_horizon_and_needs_no_operator():
    known = KnownFilter(restores=LOST)
    first = known.mark_with_code("", Filter("a"), 110_000)

    removed = known.mark_with_code(first, None, 150_000)

    assert known.mark_with_code(first, Filter("a"), 120_000) == first
    assert Mark.parse(removed).horizon_s == 150
    assert not known.lacks(first)


def test_a_brief_rollback_to_a_filter_in_the_code_leaves_the_operators_protected():
    known = KnownFilter(Filter("a"), 110_000)
    rolled_back = known.mark_with_code(known.mark_after(""), Filter("b"), 120_000)

    mark = known.mark_with_code(rolled_back, None, 130_000)

    assert KnownFilter(restores=LOST).lacks(mark)


def test_health_forgets_a_wait_that_has_ended_although_the_group_is_then_deleted():
    stored = [group(GroupOptions(mirrored_until_ms=math.inf))]
    claims = GroupClaims(lambda _: stored[-1])
    claim = Claim(Database("sqlite", "shop.db", "a" * 32), filter_mark=mark_of(("a", 150_000)))
    claims.open("g", "t", claim, 0, lambda: None)
    assert [each.is_filter_lost for each in claims.conflicts(0)] == [True]

    for info in (group(GroupOptions("t", tags="a", inherited_filter_ms=250_000)), stored[0]):
        stored.append(info)
        claims.group_changed("g")
    claims.open("g", "t", Claim(claim.database), 0, lambda: None)

    assert claims.conflicts(0) == []
