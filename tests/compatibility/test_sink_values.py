"""What the sink of 0.10.0 stored is still stored, or refused by name, on servers in and outside UTC."""

import json
from pathlib import Path

import pytest

from tests.compatibility.releases import VERSION_0_10, code_of, run_python, soak_unless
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
OPTIONS = ("--reading database", "--time-zone")


@pytest.fixture(scope="module")
def released():
    return code_of(VERSION_0_10)


def servers():
    return [
        pytest.param(product, name, marks=[*MARKS[product], *soak_unless(name == "new-york")])
        for product, settings in SERVERS.items()
        for name in settings
    ]


def names_of(dialect, grids):
    return [f"{dialect}; {column}; {sql}; {value}" for column, sql, values in trials(grids) for value in values]


def is_kept(old, new):
    """Return whether a value that the release stored is stored alike, or refused with the option that decides it."""
    return old["stored"] in (None, new["stored"]) or any(option in new.get("reason", "") for option in OPTIONS)


@pytest.mark.parametrize(("product", "server"), servers())
@pytest.mark.sample(1)
def test_a_sink_stores_what_the_last_release_stored(sink_databases, released, product, server, tmp_path):
    db = sink_databases(product)
    command = "SET GLOBAL" if db.dialect == "mysql" else "ALTER DATABASE postgres SET"
    db.do(*(f"{command} {each}" for each in SERVERS[product][server]))
    own_sql = OWN_SQL[db.dialect] + [(["json"], ["CAST(:c AS JSON)"], ["[1]"])] * (product == "mysql")
    grids = VALUES[db.dialect] + own_sql
    path = tmp_path / "trials.json"
    path.write_text(json.dumps(trials(grids)))

    def run(code, reading):
        return json.loads(run_python(code, PROGRAM, db.url, path, reading))

    own_names = set(names_of(db.dialect, own_sql))
    runs = [run(code, reading) for reading in ("portable", "database") for code in (released, {})]
    wrong = []
    for name, old, default, old_database, database in zip(names_of(db.dialect, grids), *runs, strict=True):
        if not is_kept(old, default):
            wrong.append(f"{name} differs from the portable reading: {old}, {default}")
        if old["stored"] is None and default["stored"] not in (None, database["stored"]):
            wrong.append(f"{name} has a third reading: {default}")
        if database["stored"] != old_database["stored"]:
            wrong.append(f"{name} differs from the database's reading: {old_database}, {database}")
        if name in own_names and not is_kept(database, default):
            wrong.append(f"{name} changes the meaning of the statement: {database}, {default}")
    assert not wrong, "\n".join(wrong)
