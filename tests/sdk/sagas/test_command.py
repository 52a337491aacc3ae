"""`tallymq saga` and the guide's examples, against a real node."""

import contextlib
import os
import sqlite3
import subprocess
import sys
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tallymq import Decline, Step, Tally
from tallymq.cli.exits import Exit
from tallymq.sagas import store
from tests.support import nodejs, toolchains
from tests.support.ports import free_port
from tests.support.sdk import adapters
from tests.support.sdk.banks import ask
from tests.support.sdk.sagas import ONCE, REPLIES, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("clean_environment")


@pytest.fixture
def saga(bare_cli):
    return lambda *words: bare_cli("saga", *words)


@pytest.fixture
def stuck(world):
    """The URL of a database with the sagas "good", which is done, and "bad", which is stuck."""
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    world.start(id="good")
    world.errors = {"b": Decline("account closed"), "a.undo": KeyError("x")}
    world.start(id="bad")
    return f"sqlite:///{world.shop_path}"


@pytest.mark.long
def test_list_and_show(saga, stuck, monkeypatch):
    listed = [(each["id"], each["state"], each["waits_for"]) for each in saga("list", stuck, "-o", "json").data]
    assert listed == [("bad", "stuck", "a.undo"), ("good", "done", None)]
    monkeypatch.setenv("TALLYMQ_DATABASE_URL", stuck)
    assert [each["id"] for each in saga("list", "--state", "done", "-o", "json").data] == ["good"]
    assert saga("list", "--name", "other", "-o", "json").data == []
    assert "There are more" in saga("list", "--limit", "1").err
    assert [
        (each["topic"], each["event"], each["detail"]) for each in saga("show", "bad", "-o", "json").data["timeline"]
    ] == [
        ("a", "action sent", ""),
        ("a", "done", ""),
        ("b", "action sent", ""),
        ("b", "declined", "account closed"),
        ("a.undo", "compensation sent", ""),
        ("a.undo", "failed", "KeyError: 'x'"),
        ("a.undo", "stuck", "KeyError: 'x'"),
    ]
    assert "account closed" in saga("show", "bad").out


@pytest.mark.long
def test_mistakes_get_their_exit_codes(saga, stuck, world):
    other = world.shop.saga("other", [step("a")])
    with contextlib.closing(sqlite3.connect(world.shop_path)) as db, world.shop.transaction(db) as tx:
        other.start(tx, 1, id="bad")
    assert "--name other" in saga("show", "bad", stuck).err
    for code, *words in (
        (Exit.OK, "show", "bad", stuck, "--name", "other"),
        (Exit.NOT_FOUND, "show", "nothing", stuck),
        (Exit.REFUSED, "retry", "good", stuck),
        (Exit.USAGE, "retry", stuck),
        (Exit.USAGE, "show", stuck, "bad"),
        (Exit.USAGE, "list"),
        (Exit.USAGE, "list", stuck + ".missing"),
    ):
        assert saga(*words).code == code, words
    ask(world.stock_path, "DROP TABLE tallymq_saga")
    assert "tallymq migrate" in saga("list", f"sqlite:///{world.stock_path}").err


@pytest.mark.long
def test_the_metrics_count_stuck_sagas(saga, stuck):
    def samples(page):
        return {
            each.name: (each.labels, each.value) for one in text_string_to_metric_families(page) for each in one.samples
        }

    def scrape():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/metrics", timeout=WAIT_S) as reply:
            return reply.read().decode()

    expected = {"tallymq_saga_up": ({}, 1), "tallymq_sagas": ({"group": "shop", "saga": "order", "state": "stuck"}, 1)}
    assert samples(saga("metrics", stuck).out) == expected
    address = f"127.0.0.1:{free_port()}"
    with subprocess.Popen(
        [sys.executable, "-m", "tallymq.cli", "saga", "metrics", stuck, "--listen-http", address]
    ) as run:
        try:
            assert samples(wait_for("the page", scrape)) == expected
        finally:
            run.terminate()
    assert run.returncode == 0


@pytest.mark.long
def test_retry_ends_stuck_sagas(saga, cluster, path, monkeypatch):
    monkeypatch.setattr(store, "PAGE", 1)
    url, errors = f"sqlite:///{path}", [KeyError("x")]
    for topic in ("a", "a.undo", "b", REPLIES):
        cluster.create_topic(topic)

    def states():
        return [state for (state,) in ask(path, "SELECT state FROM tallymq_saga ORDER BY saga_id")]

    with Tally(cluster.url, group="shop", checker=url, inbox=url) as tally:
        order = tally.saga("order", [step("a"), step("b")])
        tally.consumer("a", group="stock")(lambda _message, _db: None)
        tally.consumer("b", group="stock")(lambda _message, _db: adapters.raise_if(Decline()))
        tally.consumer("a.undo", group="stock", retry=ONCE)(lambda _message, _db: adapters.raise_if(errors[0]))
        tally.start()
        with contextlib.closing(sqlite3.connect(path, timeout=30)) as db, tally.transaction(db) as tx:
            for number in range(3):
                order.start(tx, 1, id=number)
        wait_for("three stuck sagas", lambda: states() == ["stuck"] * 3)
        errors[0] = None
        server = ("--server", cluster.nodes[0].client_address, "-o", "json")
        assert saga("retry", "0", url, *server).data == {"retried": 1}
        wait_for("the first to end", lambda: states() == ["failed", "stuck", "stuck"])
        monkeypatch.setattr("tallymq.cli.progress.FIRST_LINE_S", 0)
        retried = saga("retry", "--stuck", url, *server)
        assert retried.data == {"retried": 2}
        assert "Retrying: 0 of 2 done." in retried.err
        wait_for("all to end", lambda: states() == ["failed"] * 3)


@pytest.mark.long
def test_the_example_refunds_a_transfer_and_cancels_an_order(tmp_path):
    path = tmp_path / "bank.db"
    command = [sys.executable, str(toolchains.EXAMPLES / "python/sagas.py"), "memory://", f"sqlite:///{path}"]
    said = subprocess.run(command, capture_output=True, text=True, timeout=300, check=True).stdout
    assert sorted(said.splitlines()) == [
        "from-hanmeimei was confirmed",
        "from-lintao was cancelled: account closed",
        "to-hanmeimei arrived",
        "to-lintao was refunded: account closed",
    ]
    assert dict(ask(path, "SELECT id, balance FROM account")) == {"lilei": 900, "hanmeimei": 105, "lintao": 0}
    assert ask(path, "SELECT * FROM stock") == [(2, 0)]


@pytest.mark.long
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
def test_a_participant_in_javascript(cluster, postgres, path, tmp_path):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    environment = os.environ | {"TALLYMQ_SERVER": cluster.nodes[0].client_address, "DATABASE_URL": postgres.url}
    url, ended, said = f"sqlite:///{path}", {}, tmp_path / "said.txt"
    credit = Step("credits", group="bank-b", compensate="credits.undo")
    with Tally(cluster.url, group="bank-a", checker=url, inbox=url) as tally, said.open("w") as output:
        transfer = tally.saga("transfer", [credit, Step("fees", group="bank-a")])
        for register in (transfer.on_done, transfer.on_failed):
            register(lambda saga, _db: ended.update({saga.id: (saga.reason, saga.results)}))
        tally.consumer("fees", group="bank-a")(
            lambda message, _db: adapters.raise_if(Decline("fee") if message.json()["amount"] == 7 else None)
        )
        for topic in ("credits", "credits.undo", "fees", transfer.reply_topic):
            cluster.create_topic(topic)
        tally.start()
        with subprocess.Popen(nodejs.program("saga"), env=environment, stdout=output) as program:
            try:
                for name, payee, amount in (("paid", "it", 100), ("closed", "nobody", 1), ("undone", "it", 7)):
                    with contextlib.closing(sqlite3.connect(path, timeout=30)) as db, tally.transaction(db) as tx:
                        transfer.start(tx, {"to": payee, "amount": amount}, id=name)
                    wait_for(name, lambda name=name: name in ended)
                (late,) = tally.receive("credits.undo", group="copy", limit=1)
                # A compensation that overtakes its action, and that action.
                for number, (topic, phase) in enumerate((("credits.undo", "compensation"), ("credits", "action")), 1):
                    changed = {"step": "f" * 46, "id": "late", "topic": topic, "phase": phase}
                    headers = late.headers | {f"tallymq-saga-{name}": value for name, value in changed.items()}
                    tally.publish(topic, late.body, headers=headers)
                    wait_for(phase, lambda number=number: said.read_text().count("late compensated") == number)
                for topic in ("credits", "credits.undo"):
                    tally.admin.reset_group("bank-b", topic, to="earliest", reapply=True)
                wait_for("the repeats", lambda: len(said.read_text().splitlines()) >= 12)
            finally:
                program.kill()
    assert ended == {
        "paid": ("", [{"balance": 1_100}, None]),
        "closed": ("account closed", []),
        "undone": ("fee", [{"balance": 1_107}]),
    }
    assert bank.balance() == 1_100
