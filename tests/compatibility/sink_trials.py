"""Generates the columns, expressions and values on which the releases' sinks are compared."""

import json
from itertools import product

DAYS = ["2027-01-25", "2027-07-05", "25.01.2027", "01/05/2027", "Jan 25 2027"]
CLOCKS = ["", " 20:00:00", " 07:00:00+08:00", " 23:30:00.75Z", " 20:00 CET"]
ISO = [day + clock for day, clock in product(DAYS[:2], CLOCKS[:4])] + ["2031-03-09 02:30:00", "2031-11-02 06:30:00Z"]
MOMENTS = [
    *ISO,
    *(day + clock for day, clock in product(DAYS[2:], CLOCKS)),
    *("epoch", "infinity", "0044-03-15 BC", "0000-00-00", "2027-01-00", "2027-Jan-25", "2027.025", "05/01/27"),
    *("20270125T2000", "20270125200000.5", "2027-01-25 20.00.00", "2027-01-25 20:00 Japan", "2027-01-25 20:00 GMT+8"),
    *("9999-12-31 23:59:59", "0001-01-01 00:00:00", 20270125, 1798641215, 20817, 0),
]
TIMES = ["20:00", "8:00 PM", "20:00:00+08", "20:00 CET", "200000", 200000, "allballs", "1 02", 0, 45, *ISO[1:4]]
INTERVALS = ["-1 2:00:00", "-1 day 02:00:00", "-1 day -2 hours", "-1-2", "-1-2 3 4:05:06", "1 day ago", "P1D", 75]
SCALARS = [True, False, 0, 1, 2, 27, 2.0, 2.5, "0", "1", "007", " 1", "true", "Y", "word", ""]
DOCUMENTS = ['{"a": 1}', " [1]", '"a"', "{a", "null", {"a": 1}, {}, [1, 3]]
ANY = SCALARS + DOCUMENTS
SPANS = ['["2027-01-25 20:00",)', "[25.01.2027,26.01.2027)", ISO[2:4], "{2027-01-25}", "[0:0]={2027-01-25}", {}]

COMMON = ["int", "decimal(9,2)", "real", "boolean", "char(1)", "varchar(4)", "text", "json"]
CHECKED_FLAG = "varchar(9) CHECK (c IN ('0', '1'))"
LABELS = ["enum('Y','N')", "enum('2','1')", "set('a','b')"]
CHOICES = [":c", "COALESCE(:c?, NULL)", "CASE WHEN :c THEN 1 ELSE 0 END"]

# Each row is a grid of column types, expressions and values. The empty expression stands for --into.
VALUES = {
    "postgresql": [
        ([*COMMON, "jsonb CHECK (c ? 'a')", "bytea", "bit(1)", "money", "int[]", "int4range"], [""], ANY),
        (["date", "timestamp", "timestamptz"], [""], MOMENTS),
        (["timestamp", "timestamptz"], [":c", "COALESCE(:c?, now())", ":c::timestamp"], ISO),
        (["timestamptz"], [":c::timestamptz", ":c::timestamptz + interval '1 hour'"], ISO),
        (["timestamp"], [":c::timestamptz AT TIME ZONE 'Asia/Tokyo'"], ISO),
        (["timestamp", "timestamptz"], ["(SELECT c FROM unnest(ARRAY[COALESCE(:c, now())]) AS c)"], ISO[:2]),
        (["time", "timetz"], [""], TIMES),
        (["interval"], [""], INTERVALS),
        (["tstzrange", "daterange", "date[]"], [""], SPANS),
        (["jsonb"], ["'{}'::jsonb || :c", "jsonb_set(:c, '{b}', '2')"], DOCUMENTS),
        (["jsonb"], [":c::jsonb"], SCALARS),
    ],
    "mysql": [
        ([*COMMON, *LABELS, CHECKED_FLAG, "blob", "binary(1)", "bit(8)", "year"], [""], ANY),
        (["int", "char(1)", "text"], [*CHOICES, "CAST(:c AS CHAR)", "CAST(:c AS UNSIGNED)", "IF(1, :c, 0)"], SCALARS),
        (["date", "datetime", "timestamp null"], [""], MOMENTS),
        (["datetime", "timestamp null"], ["COALESCE(:c?, NOW())", "CAST(:c AS DATETIME)"], ISO),
        (["time"], [""], TIMES),
        (["bit(1)"], [""], ["\0", "\1"]),
    ],
    "sqlite": [
        ([*COMMON, CHECKED_FLAG, "blob", "money", "datetime", ""], [""], ANY),
        (["int", "text"], [*CHOICES, "CAST(:c AS TEXT)", "CAST(:c AS INTEGER)", "IIF(1, :c, 0)"], SCALARS),
        (["date", "datetime"], ["", "datetime(:c)"], MOMENTS),
    ],
}
# Here the statement itself says what a value means, so the result must be the database's own.
OWN_SQL = {
    "postgresql": [
        (["date", "text"], [":c::timestamptz::date", "CAST(CAST(:c AS timestamptz) AS date)"], ISO),
        (["timestamp"], [":c::timestamptz", "date_trunc('day', :c::timestamptz)", ":c::timestamptz + '1h'"], ISO[:8]),
        (["timestamptz"], [":c::date", "date_trunc('day', :c::timestamptz)"], ISO),
        (["timestamptz"], ["NULLIF(:c::timestamptz, '1970-01-01')"], ["1970-01-01"]),
        (["timestamp"], ["COALESCE(:c?, now()) + '1h'"], ISO[:8]),
        (["text"], ["to_char(:c::timestamptz, 'DD HH24')", ":c::date || current_setting('timezone')"], ISO[:8]),
        (["text"], [":c::interval::text", "(:c::interval + '-1 2:00')::text"], ["P1D"]),
        (["jsonb"], ["'{}' || :c::jsonb", "CAST(:c AS json)", "(:c)::jsonb", ":c?::pg_catalog.jsonb"], DOCUMENTS[:2]),
        (["text"], [":c::jsonb ->> 'a'"], DOCUMENTS[:2]),
    ],
    "mysql": [
        (["int", "decimal(9,2)", "boolean"], ["NULLIF(:c, '')"], ["", "0", "1"]),
        (["json", "date"], ["NULLIF(:c, '')"], [""]),
        (["date"], ["NULLIF(:c, 0)"], [0]),
        (["datetime"], ["NULLIF(:c, '0001-01-01T00:00:00Z')"], ["0001-01-01T00:00:00Z"]),
        (["int"], ["6 / :c"], [0, 2]),
        (["int auto_increment unique"], [":c"], [0]),
    ],
    "sqlite": [
        (["json", "int"], ["NULLIF(:c, '0')"], ["0"]),
        (["json"], ["json(:c)", "json_patch('{}', :c)"], DOCUMENTS[:2]),
    ],
}


def trials(grids):
    """Return a column type, an expression and the JSON of its values for each table to create."""
    return [
        (column_type, expression, [json.dumps(each) for each in values])
        for column_types, expressions, values in grids
        for column_type, expression in product(column_types, expressions)
    ]
