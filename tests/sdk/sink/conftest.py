"""Fixtures: the relay's databases, with tables for a sink, and `tallymq sink` as a process."""

import contextlib
import os
import subprocess
import sys

import pytest

QUICK = "from tallymq.cli import main; from tallymq._sink import metrics; metrics.CHECK_S = 0.2; main()"


@pytest.fixture
def shop(db):
    exact = "TEXT" if db.dialect == "sqlite" else "DECIMAL(30, 2)"
    db.do(
        "DROP TABLE IF EXISTS wallet",
        "DROP TABLE IF EXISTS item",
        "CREATE TABLE wallet (id VARCHAR(8) PRIMARY KEY, balance DECIMAL(30, 2) CHECK (balance >= 0))",
        "INSERT INTO wallet VALUES ('a', 0), ('b', 0)",
        f"CREATE TABLE item (n INTEGER PRIMARY KEY, note VARCHAR(200) DEFAULT 'none', price {exact}, paid BOOLEAN)",
    )
    return db


@pytest.fixture
def start(shop, cluster, tmp_path):
    with contextlib.ExitStack() as stack:

        def started(topic, *arguments):
            command = [sys.executable, "-c", QUICK, "--server", cluster.addresses, "sink", topic, "--group", topic]
            log = stack.enter_context((tmp_path / "log").open("ab"))
            environment = os.environ | {"TALLYMQ_DATABASE_URL": shop.url}
            process = subprocess.Popen([*command, *arguments], env=environment, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        yield started
    print((tmp_path / "log").read_text())
