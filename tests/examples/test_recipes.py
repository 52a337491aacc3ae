"""The recipes, run from their page by several callers and workers, of which one is killed."""

import re
import runpy
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pytest

from tallymq import Retry, Tally
from tests.support.nodes import Cluster
from tests.support.servers import Postgres
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/guides/recipes.md").read_text("utf-8")
*RECIPES, PERIODIC = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
CUSTOMERS = range(12)
"""Those with odd numbers are unlucky: they never pay, their deadlines pass, and the partner refuses their invoices."""
REFUSED_ONCE = 200
CUT_OFF_ONCE = 202
SOON = timedelta(milliseconds=20)

SURVIVOR = """
import functools
tally.consumer = functools.partial(tally.consumer, concurrency=3)
"""
VICTIM = """
import functools, threading
def hang_before_commit(topic, consumer=tally.consumer, **options):
    def register(handler):
        @consumer(topic, concurrency=1, lease_s=2, **options)
        @functools.wraps(handler)
        def hang(*arguments):
            try:
                handler(*arguments)
            finally:
                os.write(1, f"{topic} ".encode())
                threading.Event().wait()
    return register
tally.consumer = hang_before_commit
"""


def preamble(example: str, first_block: str) -> str:
    """Return the imports and the set-up, which the page leaves to its example."""
    source = (ROOT / "examples/python" / example).read_text("utf-8")
    return source[: source.index(first_block)]


def shop_program(options: str) -> str:
    return "\n".join([preamble("recipes.py", RECIPES[0]), options, *RECIPES])


class Partner(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), PartnerCall)
        self.calls: list[tuple[str, int]] = []
        self.may_export = threading.Event()
        self.may_export.set()

    def counts(self, action: str) -> Counter[int]:
        return Counter(number for name, number in list(self.calls) if name == action)


class PartnerCall(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        _, action, text = self.path.split("/")
        number = int(text)
        self.server.calls.append((action, number))
        if action == "export":
            self.server.may_export.wait(DEADLINE_S)
        call_count = self.server.counts(action)[number]
        is_pending = action == "status" and (number % 2 or call_count == 1)
        status = 503 if action == "invoice" and number % 2 else 200
        if number == REFUSED_ONCE and call_count == 1:
            status = 429
        self.send_response(status)
        if number == CUT_OFF_ONCE and call_count == 1:
            self.send_header("Content-Length", "100")
        self.end_headers()
        self.wfile.write(b"pending" if is_pending else b"done")


class Shop:
    """The page's code as its callers use it, with the database and the partner."""

    def __init__(self, stack: ExitStack, database_url: str, partner: Partner) -> None:
        self._stack = stack
        self._database_url = database_url
        self.partner = partner
        # test_guides.py checks that the example has the page's code.
        self.code = SimpleNamespace(**runpy.run_path(str(ROOT / "examples/python/recipes.py")))
        self.tally = stack.enter_context(self.code.tally)
        self.db = stack.enter_context(psycopg.connect(database_url, autocommit=True))
        self.code.set_up(self.db)
        self.db.execute("INSERT INTO product VALUES (0, '', 0), (1, '', 0)")
        self.paid: set[int] = set()

    def start_worker(self, options: str, stdout=None) -> subprocess.Popen:
        command = [sys.executable, "-I", "-c", shop_program(options) + "tally.run()"]
        worker = self._stack.enter_context(subprocess.Popen(command, stdout=stdout))
        self._stack.callback(worker.kill)
        return worker

    def serve(self, customers: range) -> None:
        with ThreadPoolExecutor(3) as callers:
            list(callers.map(self._serve, customers))

    def _serve(self, number: int) -> None:
        valid_s = 0 if number % 2 else 3_600
        with psycopg.connect(self._database_url, autocommit=True) as db:
            self.code.place(db, number, SOON)
            self.code.edit(db, number % 2, f"title {number}", SOON)
            if number % 2 == 0 and self.code.pay(db, number):
                self.paid.add(number)
        self.code.request_code(number, valid_s)
        self.tally.publish("exports", number)
        self.tally.publish("payments", {"id": number, "deadline": time.time() + valid_s})
        self.tally.publish("invoices", number)

    def rows(self, table: str) -> list[tuple]:
        return self.db.execute(f"SELECT * FROM {table} ORDER BY id").fetchall()

    def queues(self, *topics: str) -> list:
        return [each for each in self.tally.admin.describe_group("shop").queues if each.topic in topics]

    def is_done(self) -> bool:
        finished = sum(each.ack_offset for each in self.queues(*self.code.TOPICS))
        return finished == len(CUSTOMERS) * len(self.code.TOPICS)


@pytest.fixture
def cluster(tmp_path):
    """A node for each test, because the recipes fix the names of their topics and their group."""
    with Cluster.create(tmp_path / "node", node_count=1) as made:
        made.start()
        yield made


@pytest.fixture
def shop(cluster, monkeypatch):
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres())
        partner = stack.enter_context(Partner())
        threading.Thread(target=partner.serve_forever, daemon=True).start()
        stack.callback(partner.shutdown)
        monkeypatch.setenv("TALLYMQ_URL", cluster.url)
        monkeypatch.setenv("TALLYMQ_DATABASE_URL", postgres.url)
        monkeypatch.setenv("PARTNER_URL", f"http://127.0.0.1:{partner.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield Shop(stack, postgres.url, partner)


@pytest.mark.soak
@pytest.mark.needs_postgres
def test_the_recipes_are_exact_although_a_worker_is_killed_in_each(shop, cluster, bare_cli, tmp_path):
    shop.serve(CUSTOMERS[:6])
    hanging = tmp_path / "hanging"
    with hanging.open("w") as file:
        victim = shop.start_worker(VICTIM, file)
    wait_for("a call of each handler", lambda: set(hanging.read_text().split()) == set(shop.code.TOPICS))
    victim.kill()
    for _ in range(2):
        shop.start_worker(SURVIVOR)
    wait_for("the first exports", lambda: not any(each.lag for each in shop.queues("exports")))

    shop.partner.may_export.clear()
    earlier = shop.partner.counts("export").total()
    shop.serve(CUSTOMERS[6:])
    wait_for("four exports at once", lambda: shop.partner.counts("export").total() >= earlier + 4)
    wait_for("the others to be postponed", lambda: sum(each.waiting for each in shop.queues("exports")) == 2)
    assert shop.partner.counts("export").total() == earlier + 4
    shop.partner.may_export.set()
    wait_for("all messages", shop.is_done)

    assert shop.rows("orders") == [(number, "paid" if number in shop.paid else "cancelled") for number in CUSTOMERS]
    assert shop.rows("search") == shop.rows("product")
    assert set(shop.partner.counts("code")) == set(CUSTOMERS[::2])
    assert shop.rows("export") == [(number, "done") for number in CUSTOMERS]
    assert shop.rows("payment") == [(number, "overdue" if number % 2 else "done") for number in CUSTOMERS]
    assert shop.rows("invoice") == [(number, "failed" if number % 2 else "sent") for number in CUSTOMERS]

    (command,) = re.findall(r"```sh\ntallymq (.*)\n```", PAGE)
    began = time.monotonic()
    assert bare_cli(*command.split(), "--server", cluster.addresses, "--timeout", "60s").code == 0
    for _ in range(20):
        shop.tally.publish("invoices", 100)
    wait_for("two invoices", lambda: shop.partner.counts("invoice")[100] >= 2)
    assert shop.partner.counts("invoice")[100] <= 2 + (time.monotonic() - began) * 20 / 60


@pytest.mark.needs_postgres
def test_a_failure_of_the_partner_uses_no_attempt_before_the_deadline(shop):
    for topic in ("codes", "payments"):
        shop.tally.admin.create_group("shop", topic=topic, retry=Retry(1))
    shop.code.request_code(REFUSED_ONCE)
    for number in (REFUSED_ONCE, CUT_OFF_ONCE):
        shop.tally.publish("payments", {"id": number, "deadline": time.time() + 3_600})
    shop.tally.start()
    wait_for("all messages", lambda: sum(each.ack_offset for each in shop.queues("codes", "payments")) == 3)
    assert shop.partner.counts("code")[REFUSED_ONCE] == 2
    assert shop.rows("payment") == [(REFUSED_ONCE, "done"), (CUT_OFF_ONCE, "done")]


@pytest.mark.soak
def test_each_period_has_one_message_and_a_period_without_the_broker_has_none(tmp_path):
    recipe = preamble("periodic.py", PERIODIC) + PERIODIC
    output = tmp_path / "handled"

    def handled():
        return set(map(int, output.read_text().split()))

    def wait_for_two_jobs():
        now = time.time()
        wait_for("two further jobs", lambda: sum(start > now for start in handled()) >= 2)

    with Cluster.create(tmp_path / "node", node_count=1) as cluster, output.open("a") as file, ExitStack() as stack:
        cluster.start()
        tally = stack.enter_context(Tally(cluster.url))
        tally.admin.create_group("reporters")
        program = f"{recipe}\nwork(Tally({cluster.url!r}), period_s=1)"
        workers = [
            stack.enter_context(subprocess.Popen([sys.executable, "-I", "-c", program], stdout=file)) for _ in range(3)
        ]
        for worker in workers:
            stack.callback(worker.kill)
        wait_for("all workers", lambda: tally.admin.describe_group("reporters").consumers == len(workers))
        wait_for_two_jobs()

        workers.pop().kill()
        cluster.nodes[0].kill()
        # Each of the two workers holds at most one period in a publish that waits for the broker.
        first = int(time.time()) + 1
        outage = range(first, first + 3)
        wait_for("the end of three periods", lambda: time.time() > outage.stop)
        cluster.start()
        wait_for_two_jobs()

        for worker in workers:
            worker.terminate()
            assert worker.wait(DEADLINE_S) == 0
        messages = tally.receive("reports", broadcast=True, start_at="earliest", idle_timeout_s=0.2)
        stored = [message.json()["start"] for message in messages]
    assert len(stored) == len(set(stored))
    assert handled() <= set(stored)
    assert set(outage) - set(stored)
