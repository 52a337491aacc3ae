"""A sink tells the cluster its statements and its database, and no secret."""

import shutil

import pytest

from tallymq import Tally
from tallymq._relay.database import Database
from tallymq._sink.drivers import driver_of
from tallymq._sink.identity import SinkIdentity
from tallymq._sink.targets import Statements, Table
from tests.support.ports import free_port
from tests.support.sdk.relay import every_dialect, scrape
from tests.support.waiting import wait_for

INSERT = "INSERT INTO item (n, note) VALUES (:n, 'private')"


def name_of(url, *sql, into="item", columns=""):
    driver = driver_of(url)
    target = Statements(driver, sql) if sql else Table(driver, into, columns)
    return SinkIdentity(Database(url), target.work)().name


@every_dialect
def test_the_spelling_of_a_url_or_a_statement_does_not_matter(shop):
    alias = (
        shop.url.replace("127.0.0.1", "localhost").replace("bank@", "bank:secret@").replace("/bank.db", "/./bank.db")
    )
    name = name_of(shop.url, INSERT)
    assert name_of(alias, "insert into ITEM(n,note) -- a comment\n  values (:n,'private');") == name
    assert name_of(alias, columns="note, n") == name_of(shop.url, columns="n,note")
    assert "INSERT item" in name
    assert not any(each in name for each in ("private", "127.0.0.1", "@"))


def test_other_statements_tables_and_databases_differ(shop, tmp_path):
    (tmp_path / "copy").mkdir()
    copy = shutil.copy(tmp_path / "bank.db", tmp_path / "copy")
    names = [
        *(name_of(shop.url, *sql) for sql in ([INSERT], [INSERT] * 2, [INSERT.replace("private", "PRIVATE")], [])),
        name_of(shop.url, into="wallet"),
        name_of(shop.url, columns="n"),
        name_of(f"sqlite:///{copy}", INSERT),
    ]
    assert len(set(names)) == len(names)


@pytest.mark.long
def test_two_sinks_with_different_statements_are_reported(start, cluster, topic, tmp_path):
    start(topic, "--into", "item")
    start(topic, "--sql", INSERT)
    wait_for("both warnings", lambda: (tmp_path / "log").read_text().count("Different handlers") == 2)
    assert "private" not in (tmp_path / "log").read_text()


@pytest.mark.long
@pytest.mark.needs_postgres
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
def test_a_sink_that_outlives_a_restart_of_its_database_takes_the_new_name(start, shop, postgres, cluster, topic):
    def bill(_message):
        pass

    def names():
        return {name for each in tally.admin.describe_group(topic).handler_conflicts for name in each.handlers}

    start(topic, "--into", "item")
    with Tally(cluster.url) as tally:
        # The other handler makes the sink's name visible.
        tally.consumer(topic, group=topic)(bill)
        tally.start()
        before = name_of(shop.url)
        wait_for("the first name", lambda: before in names())
        postgres.kill()
        postgres.start()
        postgres.wait_ready()
        after = name_of(shop.url)
        assert after != before
        wait_for("the new name", lambda: after in names())


@pytest.mark.long
def test_a_sink_on_a_second_database_waits(start, shop, cluster, topic, tmp_path):
    copy = shutil.copy(tmp_path / "bank.db", tmp_path / "staging.db")
    port = free_port()
    start(topic, "--into", "item")
    wait_for("the first sink", lambda: "Applying" in (tmp_path / "log").read_text())
    start(topic, f"sqlite:///{copy}", "--into", "item", "--listen-http", f"127.0.0.1:{port}")
    wait_for("the second sink", lambda: (tmp_path / "log").read_text().count("Applying") == 2)
    assert "runs on another database" in (tmp_path / "log").read_text()
    assert scrape(port)["tallymq_sink_up"] == 0
    with Tally(cluster.url) as tally:
        for number in range(16):
            tally.publish(topic, {"n": number})
    wait_for("all rows", lambda: len(shop.ask("SELECT n FROM item")) == 16)
