"""The recipe for a table's copy works as written, under random writes and while the relay and the sink are killed."""

import contextlib
import os
import random
import re
import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tallymq import Tally
from tallymq._db import errors
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.sdk.sink import MARKS
from tests.support.waiting import wait_for

GUIDE = (ROOT / "docs/guides/table-copy.md").read_text("utf-8")
TABLE, *SCRIPTS = re.findall(r"```sql\n(.*?)```", GUIDE, re.DOTALL)
ROWS = "SELECT * FROM customer ORDER BY id"
WRITES = [
    *["INSERT INTO customer VALUES ({0}, '{1}@example.com', '{2}')"] * 3,
    "INSERT INTO customer VALUES ({0}, NULL, NULL)",
    "UPDATE customer SET name = '{2}' WHERE id BETWEEN {0} AND {0} + 2",
    "UPDATE customer SET email = '{1}@example.com' WHERE id = {0}",
    "UPDATE customer SET id = {1} WHERE id = {0}",
    *["DELETE FROM customer WHERE id = {0}"] * 2,
]


def commands(source, copy):
    (block,) = re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL)
    block = block.replace("\\\n", "").replace(" &\n", "\n").replace("$SOURCE", source.url).replace("$COPY", copy.url)
    return [[sys.executable, "-m", "tallymq.cli", *shlex.split(each)] for each in re.split("(?m)^tallymq ", block)[1:]]


def run_script(db, script):
    db.do(*([script] if db.dialect == "postgresql" else script.split(";\n")[:-1]))


def write(db, seed, permits, is_over):
    """Run a transaction for each permit. With few ids and addresses, both are reused all the time."""
    rng = random.Random(seed)
    with contextlib.closing(db.connect()) as connection:
        while permits.acquire() and not is_over.is_set():
            try:
                for sql in rng.choices(WRITES, k=rng.randint(1, 3)):
                    connection.cursor().execute(sql.format(rng.randrange(60), rng.randrange(60), rng.random()))
                connection.commit()
            except Exception as error:
                if not errors.is_duplicate(error) and not errors.is_conflict(error):
                    raise
                connection.rollback()


@contextlib.contextmanager
def writers(db):
    """Yield a function that lets two concurrent writers run so many further transactions."""
    permits = threading.Semaphore(0)
    is_over = threading.Event()
    with ThreadPoolExecutor() as pool:
        running = [pool.submit(write, db, seed, permits, is_over) for seed in range(2)]
        try:
            yield permits.release
        finally:
            is_over.set()
            permits.release(len(running))
    for each in running:
        each.result()


def route(source, copy, kills):
    return pytest.param(source, copy, kills, marks=[*MARKS[source], *MARKS[copy]])


@pytest.mark.soak
@pytest.mark.parametrize(
    ("source_product", "copy_product", "kills"),
    [
        route("postgresql", "mariadb", 1),
        route("mariadb", "postgresql", 1),
        route("postgresql", "mysql", 4),
        route("mysql", "postgresql", 4),
    ],
)
def test_the_copy_equals_its_source(sink_databases, source_product, copy_product, kills, tmp_path):
    source = sink_databases(source_product)
    copy = sink_databases(copy_product)
    for db in (source, copy):
        db.do("DROP TABLE IF EXISTS customer", "DROP FUNCTION IF EXISTS publish_customer", TABLE)
        db.do("DELETE FROM tallymq_turn", "DELETE FROM tallymq_intake")
    source.do("INSERT INTO customer VALUES (100, 'untouched@example.com', 'only in the first copy')")
    triggers, first_copy = SCRIPTS[:2] if source.dialect == "postgresql" else SCRIPTS[2:]
    create_topic, relay, sink = commands(source, copy)
    with Cluster.create(tmp_path, node_count=1) as cluster:
        cluster.start()
        environment = os.environ | {"TALLYMQ_SERVER": cluster.addresses}
        subprocess.run(create_topic, env=environment, check=True, timeout=120)

        @contextlib.contextmanager
        def until_killed():
            with contextlib.ExitStack() as stack:
                for command in (relay, [*sink, "--lease", "2s", "--batch", "20"]):
                    stack.callback(stack.enter_context(subprocess.Popen(command, env=environment)).kill)
                yield

        with writers(source) as allow:
            for script in (triggers, first_copy, first_copy):
                allow(100)
                run_script(source, script)
            for _ in range(kills):
                enough = copy.count("tallymq_inbox") + 40
                with until_killed():
                    wait_for("progress", lambda enough=enough: allow(3) or copy.count("tallymq_inbox") > enough)
        source.do("INSERT INTO customer VALUES (101, NULL, 'the last change')")
        with until_killed(), Tally(cluster.url) as tally:
            wait_for("the last change", lambda: copy.count("customer WHERE id = 101"))
            assert tally.admin.describe_group("customer-copy").dead_letters == 0
    assert list(copy.ask(ROWS)) == list(source.ask(ROWS))
