"""The filter language: what matches, what is rejected and where, and which filters are the same."""

import subprocess
import sys

import pytest

from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.filters import Filter, filter_of, is_same, matcher_of
from tallymq.proto.messaging_pb2 import Header, Record

HEADERS = {
    "amount": b"100",
    "price": b" 0.10 ",
    "big": b"9007199254740993",
    "region": b"eu",
    "name": "O'Hara \u97e9".encode(),
    "vip": b"True",
    "empty": b"",
    "binary": b"\xff",
    "nan": b"NaN",
    "content-type": b"text/plain",
    "in": b"1",
    "notes": b"x",
    "twice": b"2",
}
RECORD = Record(tag="paid", headers=[Header(name=n, value=v) for n, v in [("twice", b"1"), *HEADERS.items()]])
TRUTH = {
    True: [
        "amount = 100.0 and amount >= 1e2 AND amount <> 5 AND amount != -5",
        "amount > 99 AND 101 > amount AND amount = '100' AND price < amount",
        "price = .1 AND big > 9007199254740992",
        "amount BETWEEN 100 AND 100 AND amount NOT BETWEEN 1 AND 2",
        "region IN ('us', 'eu') AND region NOT IN ('us') AND amount IN (1, 100)",
        "missing IS NULL AND empty IS NOT NULL AND empty = ''",
        "TAGS = 'paid' AND tags IN ('paid') AND \"TAGS\" IS NULL",
        "name = 'O''Hara \u97e9' AND name CONTAINS 'Ha' AND name STARTSWITH 'O' AND name NOT ENDSWITH 'O'",
        "vip = TRUE AND content-type = 'text/plain' AND \"in\" = 1 AND notes = 'x' AND twice = 2",
        "missing = 1 OR TRUE",
        "TRUE OR FALSE AND FALSE",
    ],
    False: ["region = 'EU'", "amount = '100.0'", "missing = 1 AND FALSE", "NOT TRUE AND FALSE", "binary = 'a'"],
    None: [
        "missing = 1",
        "missing <> 'a'",
        "region > 1",
        "nan <> 1",
        "binary < 1",
        "empty = 0",
        "region = TRUE",
        "missing NOT IN ('a')",
        "missing NOT BETWEEN 1 AND 2",
        "missing = 1 OR FALSE",
        "missing = 1 AND TRUE",
    ],
}


def matches(tags="", where="", record=RECORD):
    return matcher_of(filter_of(tags, where))(record)


@pytest.mark.parametrize(("where", "truth"), [(where, truth) for truth, of in TRUTH.items() for where in of])
def test_a_condition_is_true_false_or_unknown(where, truth):
    assert (matches(where=where), matches(where=f"NOT ({where})")) == (truth is True, truth is False)


def test_a_message_must_have_one_of_the_tags_and_meet_the_condition():
    assert all([matches(" new||paid\n"), matches("paid", "amount = 100"), matches("*", "TAGS IS NULL", Record())])
    assert not any([matches("Paid"), matches("paid", "amount = 1"), matches("new", "TRUE"), matches("a", "", Record())])
    assert (filter_of("", " "), filter_of(" * ", ""), matcher_of(Filter())) == (None, Filter(), None)


@pytest.mark.parametrize(
    ("tags", "where", "detail"),
    [
        ("a | b", "", "tags, position 3: separate tags with ||"),
        ("a || ", "", "tags, position 5: a tag is missing"),
        ("a || *", "", "tags, position 6: * must stand alone"),
        ("", "  a = ", "where, position 6: the condition is incomplete"),
        ("", "a == 1", "where, position 4: unexpected '='"),
        ("", "a = 'b", "where, position 5: this quote is not closed"),
        ("", "a = 1 && b = 2", "where, position 7: unexpected '&'"),
        ("", "a = 1 ANDb = 2", "where, position 7: unexpected 'ANDb'"),
        ("", "a > 'b'", "where, position 5: expected a number here"),
        ("", "a = b", "where, position 5: put text in single quotes"),
        ("", 'a IN ("b")', "where, position 7: put text in single quotes"),
        ("", "a CONTAINS b", "where, position 12: put text in single quotes"),
        ("", "a = NULL", "where, position 5: write IS NULL or IS NOT NULL"),
        ("", "NOT " * 500 + "TRUE", "where, position 129: AND, OR and NOT are nested more than 32 deep"),
        ("", "a" * 2_049, "where has 2049 bytes, at most 2048 are allowed"),
        ("a" * 1_025, "", "tags has 1025 bytes, at most 1024 are allowed"),
    ],
    ids=lambda text: text[:20],
)
def test_a_bad_filter_is_rejected_with_its_position(tags, where, detail):
    with pytest.raises(Refused) as caught:
        filter_of(tags, where)
    assert caught.value.detail == detail


def test_long_chains_and_redundant_parentheses_are_not_deep():
    assert matches(where="(" * 1_000 + "TRUE" + ")" * 1_000)
    assert matches(where=" OR ".join(f"amount={number}" for number in range(140)))


def test_spacing_case_of_keywords_and_order_of_tags_do_not_make_filters_differ():
    assert is_same(Filter("a || b", "x=1 and (y in ('a'))"), Filter("b||a", "x = 1 AND y IN ( 'a' )"))
    for other in ("X = 1", "x = '1'", "x <> 1", "NOT x = 1", ""):
        assert not is_same(Filter("", "x = 1"), Filter("", other))
    assert not is_same(Filter("", "x IS NULL"), Filter("", "x IS NOT NULL"))


@pytest.mark.long
def test_tags_alone_do_not_import_the_parser():
    code = "import sys, tallymq.memory.core, tallymq.proto.broker_logic.filters as f\n"
    code += "f.filter_of('a', ''); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, check=True, text=True).stdout
    assert "lark" not in modules.split()
