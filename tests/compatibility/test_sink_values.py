"""What a released sink stored rightly is still stored, on servers in and outside UTC."""

import json
import re
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.compatibility.releases import VERSION_0_3, VERSION_0_4, export, run_python, soak_unless
from tests.compatibility.sink_trials import OWN_SQL, VALUES, trials
from tests.support.sdk.sink import MARKS

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

PROGRAM = Path(__file__).with_name("sink_program.py")
SERVERS = {
    "postgresql": {
        "new-york": ["timezone = 'America/New_York'", "datestyle = 'ISO, DMY'", "intervalstyle = sql_standard"],
        "shanghai": ["timezone = 'Asia/Shanghai'", "datestyle = 'ISO, YMD'", "intervalstyle = iso_8601"],
        "utc": ["timezone = UTC", "datestyle = 'ISO, MDY'", "intervalstyle = postgres"],
    },
    "mariadb": {
        "new-york": ["time_zone = SYSTEM", "sql_mode = NO_ENGINE_SUBSTITUTION"],
        "shanghai": ["time_zone = '+08:00'", "sql_mode = DEFAULT"],
        "utc": ["time_zone = '+00:00'", "sql_mode = DEFAULT"],
    },
    "sqlite": {"new-york": []},
}
SERVERS["mysql"] = SERVERS["mariadb"]
MISREAD = {
    "a count was taken for the digits of a time": r"(?!sqlite)\w+; (date.*|timestamp.*); ; (1798641215|20817|0)",
    "a count was taken for seconds": r"mysql; time; ; 45",
    "the offset got the opposite sign": r'postgresql; timestamptz; ; ".* GMT\+8"',
    "a local time was moved out of a skipped hour": r'postgresql; timestamp; COALESCE.*; "2031-03-09 02:30:00"',
    "no amount became 0": r'postgresql; money; ; ""',
    "a fraction was rounded": r"mysql; (int|boolean|enum|set|bit|year).*; 2\.5",
    "a boolean became a number": r"mysql; (json|set|year).*; (true|false)",
    "a label was taken for a position": r"mysql; enum\('2','1'\); .*",
    "the invalid label was stored": r'mysql; enum.*; "0"',
    "text lost its leading characters": r'sqlite; (money|datetime); ; "(007| 1)"',
    "a word reached a column of numbers": r'sqlite; int; IIF.*; "[a-zA-Z]+"',
    "a character's code was stored": r'mysql; bit\(8\); ; ".?"',
}
"""What 0.3.0 stored wrongly, as patterns of "dialect; column type; expression; value". Only 0.4.0 binds us there."""


class Outcome(NamedTuple):
    stored: str | None
    is_reported: bool


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    return [export(commit, tmp_path_factory.mktemp(commit)) for commit in (VERSION_0_3, VERSION_0_4)]


def servers():
    return [
        pytest.param(product, name, marks=[*MARKS[product], *soak_unless(name == "new-york")])
        for product, settings in SERVERS.items()
        for name in settings
    ]


def names_of(dialect, grids):
    return [f"{dialect}; {column}; {sql}; {value}" for column, sql, values in trials(grids) for value in values]


def fault(name, old, new, default, as_old):
    """Return the rule that the current sink breaks, by the outcomes of 0.3.0, of 0.4.0 and of its two readings."""
    if as_old.is_reported:
        return "an error is logged despite the choice"
    if old.stored is None or any(re.fullmatch(each, name) for each in MISREAD.values()):
        return "differs from 0.4.0" if default.stored != new.stored else ""
    if as_old.stored != old.stored:
        return "--reading 0.3 differs from 0.3.0"
    if new.stored is None:
        return "is not stored again" if default.stored != old.stored else ""
    if default.stored != new.stored:
        return "differs from 0.4.0"
    return "the releases differ in silence" if old.stored != new.stored and not default.is_reported else ""


@pytest.mark.parametrize(("product", "server"), servers())
def test_a_sink_stores_what_the_releases_stored(sink_databases, releases, product, server, tmp_path):
    db = sink_databases(product)
    command = "SET GLOBAL" if db.dialect == "mysql" else "ALTER DATABASE postgres SET"
    db.do(*(f"{command} {each}" for each in SERVERS[product][server]))
    own_sql = OWN_SQL[db.dialect] + [(["json"], ["CAST(:c AS JSON)"], ["[1]"])] * (product == "mysql")
    grids = VALUES[db.dialect] + own_sql
    path = tmp_path / "trials.json"
    path.write_text(json.dumps(trials(grids)))

    def run(code, *reading):
        return [Outcome(*each) for each in json.loads(run_python(code, PROGRAM, db.url, path, *reading))]

    own_names = set(names_of(db.dialect, own_sql))
    results = zip(names_of(db.dialect, grids), *map(run, releases), run({}), run({}, "database"), strict=True)
    wrong = []
    for name, old, new, default, as_old in results:
        if name in own_names:
            found = "" if old.stored == default.stored == as_old.stored else "changes the meaning of the statement"
        else:
            found = fault(name, old, new, default, as_old)
        if found:
            wrong.append(f"{name} {found}: {[each.stored for each in (old, new, default, as_old)]}")
    assert not wrong, "\n".join(wrong)
