"""Which text of a statement is a parameter, and which value it gets."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from tallymq import ConfigurationError, Reject
from tallymq._sink.column_types import type_named
from tallymq._sink.fields import document_of
from tallymq._sink.places import may_match_nothing
from tallymq._sink.readings import Reader, ValueOptions
from tallymq._sink.session import Session
from tallymq._sink.templates import parse
from tests.support.sdk.adapters import delivered


def values(sql, body, dialect="postgresql", **facts):
    message = replace(delivered(1, 0), body=body, **facts)
    return parse(dialect, f"UPDATE {sql}").values(
        message, document_of(message), Reader(ValueOptions(), Session(dialect, None))
    )


@pytest.mark.parametrize(
    ("dialect", "sql", "expected"),
    [
        ("postgresql", ":a::int, $x$ :b; $x$, E'\\' :c', j ? 'k', v[1:n] -- :d", "$1::int"),
        ("mysql", ":a, 'it\\'s :b', `:c`, @v := 1 # :d", "%s"),
        ("sqlite", ":a, 'x'' :b?', [:c] /* :d; */", "?"),
    ],
)
def test_quoted_text_comments_and_casts_have_no_parameters(dialect, sql, expected):
    assert parse(dialect, f"UPDATE {sql}\n;").sql == f"UPDATE {expected},{sql.partition(',')[2]}\n"


@pytest.mark.parametrize(
    "sql",
    [
        "",
        "COMMIT",
        "CALL p()",
        "UPDATE a; UPDATE b",
        "UPDATE ?",
        "UPDATE ':a'",
        "UPDATE :@b",
        'UPDATE ":a"',
        "UPDATE x + :a?",
        "UPDATE COALESCE(x, 0) - ABS(:a?)",
    ],
)
def test_a_mistaken_statement_is_refused(sql):
    with pytest.raises(ConfigurationError):
        parse("mysql", sql)


def test_an_operand_is_found_inside_parentheses_and_numeric_casts():
    for sql in ["x + (:a)", ":a::numeric * 100", "x - ROUND(CAST(:a AS DECIMAL(9, 2)), 1)", "COALESCE(:a?, 0) + x"]:
        with pytest.raises(Reject, match="not a number"):
            values(sql, b'{"a": "NaN"}')
    for sql in ["x + length(:a) + 1", ":a::jsonb - 'k'", "COALESCE(:a, '{}') - 'k'", "VALUES (:a)"]:
        assert values(sql, b'{"a": {}}') == ["{}"]


def test_null_needs_a_question_mark():
    assert values(":a?, COALESCE(x + :a?, x)", b'{"a": null}') == [None, None]
    with pytest.raises(Reject, match="field a is null"):
        values("t SET x = :a", b'{"a": null}')


@pytest.mark.parametrize(
    ("sql", "table", "kinds"),
    [
        (
            'INSERT OR IGNORE INTO main.t AS x ("s", n) VALUES (:a, 1), (f(1, :a), ABS(:a))',
            "main.t",
            ["text", "", "integer"],
        ),
        ("WITH x AS (SELECT (replace(1, 2, 3))) INSERT INTO t SELECT :a, :a, 1", "t", ["integer", "text"]),
        ("UPDATE [t] SET n = COALESCE(:a?, n), n = :a IS TRUE WHERE s = :a", "[t]", ["integer", "", "text"]),
        ("UPDATE t x SET x.d = CASE WHEN :a IS NULL THEN d ELSE :a END", "t", ["", "timestamp"]),
        ("UPDATE t SET d = IIF(:a, :a, MAX(d, :a)), s = NULLIF(:a, :a)", "t", ["", "timestamp", "", "text", ""]),
        ("UPDATE t SET n = t.n - :a, n = n + :a * 100, n = ROUND(:a)", "t", ["integer", "", "decimal"]),
        ("DELETE FROM t WHERE t.d < :a OR :a >= d OR d BETWEEN :a AND :a OR d NOT IN (1, :a)", "t", ["timestamp"] * 5),
        ("DELETE FROM t WHERE other.d < :a OR f(d) < :a OR n - d < :a OR d < :a || 'x'", "t", [""] * 4),
        ("DELETE FROM t WHERE n IN (SELECT 1 FROM u WHERE d < :a) AND d < :a", "t", ["", "timestamp"]),
        ("DELETE FROM t WHERE n IN (SELECT 1 FROM other WHERE n = :a)", "t", [""]),
    ],
)
def test_a_parameter_has_the_type_of_its_column(sql, table, kinds):
    declared = {"n": "BIGINT", "s": "VARCHAR(8)", "d": "DATETIME"}
    template = parse("sqlite", sql, tuple((name, type_named("sqlite", each)) for name, each in declared.items()))
    assert (template.table, [each.type.kind for each in template.parameters]) == (table, kinds)


def test_values_come_from_the_body_and_the_properties():
    body = b'{"a": {"b": [1, 0.10]}, "first name": true}'
    assert values(':a.b.1, :a, :"first name", :a.c?', body) == ["0.10", '{"b":[1,0.10]}', "true", None]
    facts = {"key_bytes": b"k", "headers": {"x-y": b"h"}, "visible_time": datetime(2030, 1, 2, tzinfo=UTC), "id": "i"}
    found = values(':@id, :@key, :@headers."x-y", :@tag?, :@body, :@bytes, :@time', b"1", **facts)
    assert found == ["i", "k", "h", None, "1", b"1", "2030-01-02 00:00:00.000+00:00"]


@pytest.mark.parametrize("dialect", ["postgresql", "mysql", "sqlite"])
def test_an_unusable_body_is_rejected(dialect):
    numbers = [b"null", b'"NaN"', b"true", b"[]", b"1e999999999", b"1e99999999999999999999", b"9" * 5000, b'"\\ud800"']
    for body in [b"", b"\xff", b"[]", b"[" * 100_000, *(b'{"a": %s}' % each for each in numbers)]:
        with pytest.raises(Reject):
            values("x + :a", body, dialect)


@pytest.mark.parametrize(
    ("sql", "is_refused"),
    [
        ("UPDATE t SET c = :c WHERE n = :n", True),
        ("DELETE FROM t WHERE n = :n", True),
        ("MERGE INTO t USING s ON t.n = s.n WHEN MATCHED THEN DELETE", True),
        ("WITH v AS (VALUES (:c)) UPDATE t SET c = 1", True),
        ("WITH gone AS (DELETE FROM t RETURNING n) INSERT INTO log VALUES (:n)", True),
        ("INSERT INTO t SELECT id, :c FROM account WHERE name = :name", True),
        ("INSERT INTO t (SELECT :n WHERE :c > 0)", True),
        ("SELECT credit(id, :c) FROM account WHERE name = :name", True),
        ("INSERT INTO t VALUES ((SELECT id FROM account WHERE name = :name), 'UPDATE')", False),
        ("INSERT INTO t VALUES (:n, :c) ON CONFLICT (n) DO UPDATE SET c = :c WHERE t.c < :c", False),
        ("INSERT INTO t SELECT :n, :c ON CONFLICT (n) DO NOTHING", False),
        ("SELECT credit(:n, :c)", False),
        ("CALL credit(:n, :c)", False),
    ],
)
def test_a_statement_that_may_match_no_row_is_recognized(sql, is_refused):
    assert may_match_nothing(parse("postgresql", sql).words) == is_refused
