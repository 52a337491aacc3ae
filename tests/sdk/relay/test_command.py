"""`tallymq relay` as a user runs it: killed, scraped, and given wrong arguments."""

import signal
from pathlib import Path

import pytest

from tallymq._relay.metrics import METRICS
from tallymq.cli.exits import Exit
from tests.support.cli.outcome import Tallymq
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.sdk.outbox import Seen, numbers_of, put
from tests.support.sdk.relay import INSERT, Db, Start, every_dialect, page, scrape
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.long
@pytest.mark.sample(1)
@every_dialect
def test_each_row_arrives_once_and_in_key_order_while_relays_are_killed(
    db: Db, start: Start, cluster: Cluster, topic: str
) -> None:
    sent = 0

    def insert() -> None:
        nonlocal sent
        db.do(INSERT + ", ".join(f"""('{topic}', 'k{n % 7}', '["k{n % 7}", {n}]')""" for n in range(sent, sent + 120)))
        sent += 120

    relays = [start(cluster.addresses) for _ in range(2)]
    for _ in range(2):
        insert()
        wait_for("a relay at work", lambda: db.count("tallymq_messages") < 80, pause_s=0.005)
        for each in relays:
            each.kill()
        relays = [start(cluster.addresses) for _ in range(2)]
    insert()
    wait_for("empty tables", lambda: db.count("tallymq_messages") == db.count("tallymq_outbox") == 0)
    db.do(INSERT + ", ".join(f"""('{topic}', 'k{n}', '["k{n}", -1]')""" for n in range(7)))
    with Seen(cluster, topic) as seen:
        wait_for("the last message of each key", lambda: sum(n == -1 for _key, n in seen.bodies[:]) == 7)
        assert numbers_of(seen.bodies) == {f"k{n}": [*range(n, sent, 7), -1] for n in range(7)}


@pytest.mark.long
def test_a_relay_names_the_rows_of_another_group_and_leaves_them_to_its_relay(
    db: Db, start: Start, cluster: Cluster, topic: str, log: Path
) -> None:
    put(Path(db.url.removeprefix("sqlite:///")), "shop", (topic, "old", "k"))
    db.do(INSERT + f"""('{topic}', 'k', '"new"')""")
    port = free_port()
    start(cluster.addresses, "--group", "store", "--listen-http", f"127.0.0.1:{port}")
    cure = "tallymq relay DATABASE_URL --group shop"
    wait_for("the cure in health", lambda: cure in page(port, "/health"))
    assert cure in log.read_text()

    start(cluster.addresses, "--group", "shop")
    wait_for("an empty outbox", lambda: db.count("tallymq_messages") == db.count("tallymq_outbox") == 0)
    wait_for("health without a remark", lambda: page(port, "/health") == "ok\n")
    assert db.count("tallymq_rejected") == 0


@pytest.mark.long
def test_a_rejected_row_is_shown_counted_and_retried_and_a_clients_rows_are_sent_too(
    db: Db, start: Start, cluster: Cluster, topic: str, bare_cli: Tallymq, log: Path
) -> None:
    put(Path(db.url.removeprefix("sqlite:///")), "bank", (topic, ["left"], "k"))
    db.do(INSERT + f"""('{topic}-typo', 'k', '"retried"'), ('{topic}', 'k', '"good"')""")
    counts = bare_cli("relay", "status", db.url, "-o", "json").data["backlogs"]
    assert [(each["table"], each["group"], each["waiting"]) for each in counts] == [
        ("tallymq_messages", None, 2),
        ("tallymq_outbox", "bank", 1),
    ]
    port = free_port()
    relay = start(cluster.addresses, "--group", "bank", "--listen-http", f"127.0.0.1:{port}")
    expected = {"up": 1, "rows_total": 1, "backlog_rows": 0, "backlog_seconds": 0, "rejected_rows": 1}
    wait_for("the metrics", lambda: scrape(port) == expected)
    (row,) = bare_cli("relay", "status", db.url, "-o", "json").data["rejected_rows"]
    assert (row["table"], row["topic"], row["refusal"]) == ("tallymq_rejected", f"{topic}-typo", "UNKNOWN_TOPIC")
    assert row["reason"] in bare_cli("relay", "status", db.url).out
    db.do(f"UPDATE tallymq_rejected SET topic = '{topic}'")
    assert bare_cli("relay", "retry", db.url, "--id", "99").code == Exit.NOT_FOUND
    assert bare_cli("relay", "retry", db.url, "--id", str(row["id"]), "-o", "json").data == {"retried": 1}
    with Seen(cluster, topic) as seen:
        assert seen.wait(3) == [["left"], "good", "retried"]
    db.do("ALTER TABLE tallymq_messages RENAME TO away")
    wait_for("the relay to report the table", lambda: scrape(port)["up"] == 0)
    db.do("ALTER TABLE away RENAME TO tallymq_messages")
    wait_for("the relay to recover", lambda: scrape(port)["up"] == 1)
    relay.send_signal(signal.SIGTERM)
    assert relay.wait(60) == 0
    assert "Set aside 1 rows of tallymq_messages as UNKNOWN_TOPIC" in log.read_text()


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("--table", 'a"; DROP TABLE account'), "not a table name"),
        (("--table", "tallymq_outbox"), "cannot be a source"),
        (("--table", "TallyMQ_Saga"), "cannot be a source"),
        (("--table", "nothing"), "no table nothing"),
        (("--table", "account"), "known to hold the topic and body"),
        (("--columns", "key=a b"), "neither FIELD=COLUMN"),
        (("--columns", "debezium"), "no column aggregatetype"),
        (("--topic", "it's"), "not a topic name"),
        (("--listen-http", "7074"), "HOST:PORT"),
        (("again",), "one database URL"),
    ],
)
def test_a_wrong_argument_is_named_and_changes_nothing(
    db: Db, bare_cli: Tallymq, arguments: tuple[str], error: str
) -> None:
    ran = bare_cli("relay", db.url, *arguments)
    assert (ran.code, error in ran.err, db.count("tallymq_intake")) == (Exit.USAGE, True, 0), ran.err


def test_status_needs_only_the_outbox_and_creates_no_file(db: Db, bare_cli: Tallymq, tmp_path: Path) -> None:
    db.do("DROP TABLE tallymq_rejected")
    assert "tallymq migrate" in bare_cli("relay", db.url).err
    db.do("DROP TABLE tallymq_messages", "DROP TABLE tallymq_intake")
    assert bare_cli("relay", "status", db.url, "-o", "json").data == {"backlogs": [], "rejected_rows": [], "kept": []}
    assert bare_cli("relay", "status", f"sqlite:///{tmp_path}/typo.db").code == Exit.USAGE
    assert not (tmp_path / "typo.db").exists()


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://bank:hunter2@127.0.0.1:{port}/bank",
        "postgresql://bank:hunter2%zz@127.0.0.1:{port}/bank",
        "postgresql://bank:a@hunter2@127.0.0.1:{port}/bank",
        "postgresql://127.0.0.1:{port}/bank?password=hunter2%zz",
        "postgresql://bank:hunter2@[::1/bank",
        "mysql://bank:hunter2/a@127.0.0.1:{port}/bank",
        "mysql://bank:hunter2@127.0.0.1:{port}/bank",
        "mysql+nothing://bank:hunter2@127.0.0.1:{port}/bank",
        "host=127.0.0.1 port={port} password=hunter2",
    ],
)
def test_no_error_shows_the_password(bare_cli: Tallymq, url: str) -> None:
    for words in (("relay",), ("relay", "status"), ("relay", "stauts")):
        ran = bare_cli(*words, url.format(port=free_port()))
        assert ran.code in {Exit.USAGE, Exit.UNAVAILABLE}
        assert "hunter2" not in ran.out + ran.err


def test_the_guide_lists_every_metric() -> None:
    guide = (Path(__file__).parents[3] / "docs/guides/relay.md").read_text(encoding="utf-8")
    assert all(f"| `{name}` | {kind} |" in guide for name, (kind, _) in METRICS.items())
