"""Applies values with the sink of the release that Python imports, and prints what was stored.

Usage: sink_program.py URL TRIALS_FILE READING. It uses internals, because a command for each value would take hours.
"""

import json
import logging
import sys
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

from tallymq import Reject

if find_spec("tallymq._sink"):
    from tallymq._sink.drivers import driver_of
    from tallymq._sink.handler import NotApplied, Sink
    from tallymq._sink.readings import ValueOptions
    from tallymq._sink.targets import Statements, Table
else:
    from tallymq.sink.drivers import driver_of
    from tallymq.sink.handler import NotApplied, Sink
    from tallymq.sink.readings import ValueOptions
    from tallymq.sink.targets import Statements, Table


def shown(dialect, column_type):
    if dialect != "mysql":
        return "c::text" if dialect == "postgresql" else "quote(c)"
    if column_type.startswith("timestamp"):
        return "CONCAT(c, ' = ', UNIX_TIMESTAMP(c))"
    return "HEX(c)" if column_type.startswith(("bit", "blob", "binary")) else "CAST(c AS CHAR)"


def outcomes(driver, db, options, column_type, expression, values):
    """Yield the stored text of each value, or None and the reason of its refusal."""
    cursor = db.cursor()
    cursor.execute("DROP TABLE IF EXISTS t")
    cursor.execute(f"CREATE TABLE t (c {column_type})")
    target = Statements(driver, [f"INSERT INTO t (c) VALUES ({expression})"]) if expression else Table(driver, "t", "")
    db.commit()
    problem = Sink(driver, target, "g").problem()
    assert not problem, problem
    for value in values:
        cursor.execute("BEGIN")
        try:
            Sink(driver, target, "g", options=options).apply([SimpleNamespace(body=f'{{"c": {value}}}'.encode())], db)
        except (Reject, NotApplied) as error:
            outcome = {"stored": None, "reason": str(error)}
        else:
            cursor.execute(f"SELECT {shown(driver.dialect, column_type)} FROM t")
            outcome = {"stored": str(cursor.fetchall()[0][0])}
        db.rollback()
        yield outcome


def main(url, trials_file, reading):
    logging.disable()
    options = ValueOptions(reading=reading)
    driver = driver_of(url, reading)
    trials = json.loads(Path(trials_file).read_text("utf-8"))
    with closing(driver.source.open()) as db:
        print(json.dumps([each for trial in trials for each in outcomes(driver, db, options, *trial)]))


if __name__ == "__main__":
    main(*sys.argv[1:])
