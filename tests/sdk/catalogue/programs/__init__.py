"""The programs, one module for each family of drivers.

A program is a function of `(db, publish)` that returns what it observed. The result is read after the final commit, so
it may be a list that listeners still append to. A program runs several times in a row, on the tables of `databases.py`.
A blocking program also runs on the async form of its driver, through `bridge.py`.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

DEBIT = "UPDATE account SET balance = balance - 10 WHERE id = 1"
CREDIT = "UPDATE account SET balance = balance + 10 WHERE id = 2"
FEE = "UPDATE account SET balance = balance - 1 WHERE id = 3"
BALANCES = "SELECT id, balance FROM account ORDER BY id"
DUPLICATE = "INSERT INTO account VALUES (1, 0)"
ORPHAN = "INSERT INTO entry (account, amount) VALUES (99, 10)"


@dataclass(frozen=True)
class Program:
    name: str
    function: Callable
    only: frozenset = frozenset()
    not_in: str = ""
    raises: str = ""
    keeps_all: bool = False
    options: dict = field(default_factory=dict)


def program(variant="", *, only="", not_in="", raises="", keeps_all=False, **options):
    """Return a decorator that adds a function to the catalogue. Stack it for variants.

    Args:
        variant: Is appended to the function's name.
        only: The traits that a driver must have, separated by spaces. See `Driver.traits`.
        not_in: A mode that the program is not run in.
        raises: A part of the error with which the program, or the commit after it, fails on the bare driver.
        keeps_all: The program never rolls back a message. On the bare driver `publish` then only lists the messages.
            Otherwise it inserts them into a table, which a streamed result or a statement listener would notice.
        **options: How the application connects. See the driver's class in `applications.py`.
    """

    def add(function):
        name = f"{function.__name__}_{variant}" if variant else function.__name__
        made = Program(name, function, frozenset(only.split()), not_in, raises, keeps_all, options)
        function.programs = [made, *getattr(function, "programs", ())]
        return function

    return add


def execute(db, sql, *parameters):
    """Run a statement on a DB-API connection, and return its rows if it has any."""
    cursor = db.cursor()
    try:
        cursor.execute(sql, *parameters)
        return list(cursor.fetchall()) if cursor.description else None
    finally:
        cursor.close()
