"""Fixtures: the relay's databases, with tables for a sink."""

import pytest

from tests.cli.conftest import bare  # noqa: F401 - a fixture
from tests.sdk.relay.conftest import db  # noqa: F401 - a fixture

CREDIT = "UPDATE wallet SET balance = balance + :amount WHERE id = :to"


@pytest.fixture
def shop(db):  # noqa: F811
    exact = "TEXT" if db.dialect == "sqlite" else "DECIMAL(30, 2)"
    db.do(
        "DROP TABLE IF EXISTS wallet",
        "DROP TABLE IF EXISTS item",
        "CREATE TABLE wallet (id VARCHAR(8) PRIMARY KEY, balance DECIMAL(30, 2) CHECK (balance >= 0))",
        "INSERT INTO wallet VALUES ('a', 0), ('b', 0)",
        f"CREATE TABLE item (n INTEGER PRIMARY KEY, note VARCHAR(200) DEFAULT 'none', price {exact}, paid BOOLEAN)",
    )
    return db
