"""The guard and the sink read comments and quotes as each database does."""

import pytest

from tallymq._db.guard.control import parts_of
from tallymq._sink.templates import parse

DIALECTS = ("postgresql", "mysql", "sqlite")


@pytest.mark.parametrize(
    ("sql", "committing"),
    [
        ("/* a /* b */ c */ COMMIT", "postgresql"),
        (f"{'/*' * 2_000} {'*/' * 2_000} COMMIT", "postgresql"),
        ("SELECT 1 /* /* */ it's */; COMMIT", "postgresql"),
        ("/* a /* b */ COMMIT", "mysql sqlite"),
        ("/* a /*/ COMMIT", "mysql sqlite"),
        ("SELECT 1 /* /* */; COMMIT; */", "mysql sqlite"),
        ("/*/ COMMIT", ""),
        ("SELECT '/*'; -- /*\n;COMMIT", "postgresql mysql sqlite"),
        ("SELECT 1 # 2; COMMIT", "postgresql sqlite"),
        ("SELECT 1 --2; COMMIT", "mysql"),
        ("/*!40000 COMMIT */", "mysql"),
        ("SELECT 1 AS [a; COMMIT]", "postgresql mysql"),
        ("SELECT $a$ $A$; COMMIT $a$", "mysql sqlite"),
    ],
    ids=lambda text: text[:40],
)
def test_a_commit_is_found_only_outside_of_comments_and_quotes(sql, committing):
    parts = {dialect: parts_of(dialect, sql) for dialect in DIALECTS}
    assert [each for each in DIALECTS if any(part.name == "COMMIT" for part in parts[each])] == committing.split()
    assert {"".join(part.text for part in each) for each in parts.values()} == {sql}


@pytest.mark.parametrize(
    ("dialect", "sql", "fields"),
    [
        ("postgresql", "/* /* :a */ :b; */ :c # :d", "c d"),
        ("sqlite", "/* /* :a */ :b", "b"),
        ("mysql", "/* /* :a */ :b --\n:c /*!99999 :d */ # :e", "b c"),
    ],
)
def test_a_comment_has_no_parameters(dialect, sql, fields):
    assert [each.field.name for each in parse(dialect, f"UPDATE {sql}").parameters] == fields.split()
