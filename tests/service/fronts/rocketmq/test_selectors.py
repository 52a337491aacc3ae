"""Selectors that RocketMQ accepts select the same messages here."""

import weakref

import pytest

from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.filters import LONG_COMPILED_MAX, is_same, long_matcher_of
from tallymq.proto.messaging_pb2 import Header, Record
from tallymq.service.fronts.rocketmq.selectors import filter_for

HEADERS = {"a": b"5", "b": b"5", "$c": b"it's -- a = b", "header": b"1", "on": b"true", "rocketmq-message-id": b"A"}
RECORD = Record(tag="x|y", keys=["k", "l"], headers=[Header(name=name, value=each) for name, each in HEADERS.items()])
MANY = ", ".join(f"'{number}'" for number in range(3_000))
TRUTH = {
    True: [
        *("a = b", "a<>$c", "a <> none", "none = nothing", "a = 5L", "a BETWEEN -1l AND 5L", "on = true", "header = 1"),
        *("$c = 'it''s -- a = b'", "a /* 'x */ = -- y\n b", "KEYS = 'k l'", "UNIQ_KEY = 'A'", f"a IN ({MANY})"),
        *("$c IN ('a,', 'it''s -- a = b')", "a IN ('1', '2', 5.0)"),
    ],
    False: ["a = none", "a <> b", "KEYS IS NULL", f"a NOT IN ({MANY})"],
    None: ["none = a", "PGROUP = 'shop'", "none IN ('1', '2')"],
}


def matches(text, is_sql=True):
    return long_matcher_of(filter_for(text, is_sql=is_sql))(RECORD)


def test_a_condition_is_true_false_or_unknown():
    for truth, conditions in TRUTH.items():
        for each in conditions:
            assert (matches(each), matches(f"NOT ({each})")) == (truth is True, truth is False), each[:40]


def test_any_text_between_two_bars_is_a_tag():
    lists = ("x|y", "it's |||| x|y", "t||" * 900 + "x|y", "x || *", "x || y")
    assert [matches(each, is_sql=False) for each in lists] == [True, True, True, False, False]


def test_only_texts_may_make_a_condition_long():
    for text in (" OR ".join(["a = 1"] * 300), f"a IN ({MANY}, {MANY})"):
        with pytest.raises(Refused, match="TEXT_TOO_LONG"):
            matches(text)


def test_the_spacing_of_a_list_does_not_make_filters_differ():
    assert is_same(*(filter_for(each, is_sql=True) for each in ("a IN ('x','y')", "a IN ('x' , 'y')")))


def test_few_long_filters_are_cached():
    texts = [f"a = '{number:03000}'" for number in range(LONG_COMPILED_MAX + 1)]
    matchers = [weakref.ref(long_matcher_of(filter_for(each, is_sql=True))) for each in texts]
    assert [each() is None for each in matchers] == [True] + [False] * LONG_COMPILED_MAX
