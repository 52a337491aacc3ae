"""Rows that a missing grant or a policy hides never count as absent."""

import secrets
from contextlib import closing

import psycopg
import pytest

from tallymq import ConfigurationError, Retry, Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq.sagas import barrier
from tests.support.replicas import ask
from tests.support.sdk.adapters import ADD, mariadb_bank, postgres_bank
from tests.support.waiting import wait_for

HORIZON = "INSERT INTO tallymq_pruned VALUES ('g', 't', 0, 9000000000000, 0)"
FILTER = "ALTER TABLE {0} ENABLE ROW LEVEL SECURITY; CREATE POLICY mine ON {0} USING ({1} <> '')"


@pytest.fixture
def role():
    return f"r{secrets.token_hex(4)}"


@pytest.fixture
def url(postgres, role):
    postgres_bank(postgres).prepare()
    ask(postgres, f"CREATE ROLE {role} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    return postgres.url.replace("bank@", f"{role}@")


def receiver(place, url):
    tally = Tally(place.url, inbox=url)
    tally.admin.create_topic("t", queues=1)
    tally.consumer("t", group="g", retry=Retry(1))(lambda _message, db: db.cursor().execute(f"{ADD}1"))
    return tally


@pytest.mark.needs_postgres
@pytest.mark.usefixtures("no_waiting")
@pytest.mark.parametrize(
    ("hide", "show"),
    [
        ("REVOKE ALL ON tallymq_pruned FROM {}", "GRANT SELECT ON tallymq_pruned TO {}"),
        (
            "ALTER TABLE tallymq_pruned ENABLE ROW LEVEL SECURITY",
            "CREATE POLICY p ON tallymq_pruned TO {} USING (true)",
        ),
    ],
)
def test_messages_wait_while_a_horizon_may_be_hidden(postgres, memory_broker, url, role, caplog, hide, show):
    ask(postgres, hide.format(role))
    with receiver(memory_broker, url) as tally:
        tally.start()
        tally.publish("t", "nothing was ever pruned")
        wait_for("the credit", lambda: postgres_bank(postgres).balance() == 1_001)
        ask(postgres, HORIZON)
        tally.publish("t", "from before the horizon")
        wait_for("the warning", lambda: "may have been applied before, and wait" in caplog.text)
        with pytest.raises(ConfigurationError, match="tallymq_pruned"), receiver(memory_broker, url) as second:
            second.start()
        with pytest.raises(ConfigurationError, match="tallymq_pruned"):
            tally.admin.reconcile("g", "t", inbox=url)
        ask(postgres, show.format(role))
        (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("t", "g"))
    assert (letter.reason.partition(":")[0], postgres_bank(postgres).balance()) == ("inbox pruned", 1_001)


@pytest.mark.needs_mariadb
@pytest.mark.usefixtures("no_waiting")
def test_a_mysql_user_needs_the_grant_only_once_the_inbox_is_pruned(mariadb, memory_broker, role, caplog):
    (bank := mariadb_bank(mariadb)).prepare()
    ask(mariadb, f"CREATE USER {role}@localhost")
    ask(mariadb, f"GRANT ALL ON tallymq_inbox TO {role}@localhost")
    limited = bank.url().replace("root@", f"{role}@")
    ask(mariadb, f"GRANT ALL ON account TO {role}@localhost")
    with receiver(memory_broker, limited) as tally:
        tally.start()
        tally.publish("t", "new")
        wait_for("the credit", lambda: bank.balance() == 1_001)
        tally.admin.prune_inbox(bank.url(), keep="1d")
        tally.publish("t", "after the pruning")
        wait_for("the warning", lambda: "may have been applied before, and wait" in caplog.text)
        assert bank.balance() == 1_001
    assert "Grant SELECT on tallymq_pruned" in caplog.text
    ask(mariadb, "DROP TABLE tallymq_pruned")
    with receiver(memory_broker, bank.url()) as tally:
        tally.start()


@pytest.mark.needs_postgres
def test_reconcile_and_prune_refuse_a_policy_until_the_role_is_told_to_trust_it(postgres, memory_broker, url, role):
    ask(postgres, FILTER.format("tallymq_inbox", "topic") + ";" + FILTER.format("account", "id"))
    with receiver(memory_broker, url) as tally:
        tally.start()
        tally.publish("t", 1, key="it")
        wait_for("the credit", lambda: postgres_bank(postgres).balance() == 1_001)
        sent = {"sent_query": "SELECT id FROM account", "sent_from": url}
        calls = [
            lambda: tally.admin.reconcile("g", "t", inbox=url).is_consistent,
            lambda: tally.admin.reconcile("g", "t", inbox=postgres.url, **sent).is_consistent,
            lambda: tally.admin.prune_inbox(url, keep="1d"),
        ]
        for call in calls:
            with pytest.raises(ConfigurationError, match="BYPASSRLS"):
                call()
        ask(postgres, f"ALTER ROLE {role} SET row_security = on")
        assert all(call() for call in calls)


@pytest.mark.needs_postgres
def test_a_watermark_of_barriers_that_may_be_hidden_is_not_taken_for_none(postgres, url):
    def read_watermark():
        with closing(psycopg.connect(url)) as connection:
            return drive(adapter_of(connection), connection, barrier.read_watermark("postgresql", "g"))

    ask(postgres, FILTER.format("tallymq_barrier", "topic"))
    assert read_watermark() == ""
    ask(postgres, HORIZON)
    with pytest.raises(ConfigurationError, match="may hide rows of tallymq_barrier"):
        read_watermark()
