"""Records a pruned inbox, sagas in every state, and outbox and relay rows at every stage, on each database."""

from pathlib import Path

from tests.compatibility import tables
from tests.compatibility.deployment import Deployment, recorded
from tests.compatibility.releases import PROGRAM_S
from tests.compatibility.wire import Wire
from tests.compatibility.workflow_program import HELD, LOCKED, STEP_TOPICS
from tests.support.waiting import wait_for

PROGRAM = "tests.compatibility.workflow_program"
DATABASES = ("sqlite", "postgresql", "mariadb")
REPLIES = "shop.order.replies"
# Producer groups and their topics, named after how far the relay got with their rows.
STAGES = ("locked", "shipped", "waiting")
LOCKED_GROUPS = f"SELECT producer_group FROM tallymq_relay WHERE token >= {LOCKED}"


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    for name in DATABASES:
        with recorded(code, name, scratch / name, output / f"{name}.workflows.tar.xz") as shop:
            tables.migrate(code, name, shop.engine)
            shop.cluster.start()
            for topic in (*STEP_TOPICS, REPLIES, "payments"):
                shop.cli.run(f"topic create {topic} --queues 1")
            for topic in (*STAGES, "rows"):
                shop.cli.run(f"topic create {topic} --queues 1 --order key")
            _pruning(shop)
            _sagas(shop)
            _outbox_and_relay(shop)


def execute(shop: Deployment, statement: str) -> None:
    shop.run(PROGRAM, "execute", statement)


def insert_row(shop: Deployment, topic: str, body: str) -> None:
    values = f"""'{topic}', 'k', '{body}', 't', '{{"name": "value"}}'"""
    execute(shop, f"INSERT INTO tallymq_messages (topic, message_key, body, tag, headers) VALUES ({values})")


def _complete(shop: Deployment, name: str) -> None:
    shop.cli.run(f"message publish payments {name}")
    shop.run(PROGRAM, "start", name)
    with shop.running(PROGRAM, "starter"), shop.running(PROGRAM, "participant"):
        shop.wait_for_events(f"paid {name}", f"{name}: done with reserve and charge")
        for topic in ("payments", *STEP_TOPICS):
            shop.wait_until_finished("store", topic)
        shop.wait_until_finished("shop", REPLIES)


def _pruning(shop: Deployment) -> None:
    """Pruning ignores a jump of the clocks, so the rows must really grow a minute old."""
    _complete(shop, "pruned")
    with Wire(shop.cluster) as wire:
        old_ms = wire.now_ms() + 65_000
        wait_for("the rows to age", lambda: wire.now_ms() > old_ms, timeout_s=PROGRAM_S, pause_s=1)
    shop.run("tallymq.cli", "inbox", "prune", shop.database_url, "--keep", "1m")
    _complete(shop, "done")
    assert [each["id"] for each in shop.cli.run("saga list", shop.database_url)] == ["done"]
    assert shop.column("SELECT COUNT(*) FROM tallymq_inbox WHERE topic = 'payments'") == [1]


def _sagas(shop: Deployment) -> None:
    shop.run(PROGRAM, "start", "failed", "stuck", *(name for name, _ in HELD))
    with shop.running(PROGRAM, "participant"):
        with shop.running(PROGRAM, "starter"):
            shop.wait_for_events("failed: failed")
            shop.cli.run("saga list --state stuck", shop.database_url, until=bool)
            shop.cli.run("group show store", until=lambda it: sum(q["waiting"] for q in it["queues"]) == len(HELD))
        shop.run("tallymq.cli", "saga", "abort", "aborted", "--yes", shop.database_url)
        shop.run("tallymq.cli", "saga", "close", "closed", "--reason", "settled", "--yes", shop.database_url)
        shop.run(PROGRAM, "start", "replied")
        shop.wait_for_events("replied: reserve")
        shop.cli.run("transaction list --in-doubt", until=lambda found: not found)
    for name in ("committed", "uncommitted"):
        shop.run(PROGRAM, "start", name)


def _outbox_and_relay(shop: Deployment) -> None:
    def rows(table: str) -> int:
        return shop.column(f"SELECT COUNT(*) FROM tallymq_{table}")[0]

    insert_row(shop, "rows", "sent")
    insert_row(shop, "missing", "rejected by the relay")
    with shop.running("tallymq.cli", "relay", shop.database_url):
        wait_for("the relay", lambda: (rows("messages"), rows("outbox"), rows("rejected")) == (0, 0, 1))
        shop.run(PROGRAM, "send", "missing", "missing", "rejected in the outbox")
        for stage in STAGES[:-1]:
            shop.run(PROGRAM, "send", stage, stage, "first", "second")
        assert [len(shop.cli.run(f"message tail {stage}")) for stage in STAGES] == [0, 2, 0]
        shop.cluster.nodes[0].kill()
        insert_row(shop, "rows", "moved")
        wait_for("the relay to move the row", lambda: not rows("messages"))
    insert_row(shop, "rows", "waiting")
    shop.run(PROGRAM, "send", "waiting", "waiting", "first", "second")
    assert rows("outbox") == 2 * len(STAGES) + 2
    assert {"locked", "shipped"} <= set(shop.column(LOCKED_GROUPS))
