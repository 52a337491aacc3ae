"""The Java and Node.js examples survive an outage of the database, a crash and a silent connection."""

from contextlib import ExitStack

import pytest

from tallymq import Retry, Tally
from tallymq.proto import broker_pb2
from tests.examples.test_other_languages import BEFORE_THE_UPDATE, RUN_S, postgres  # noqa: F401 - a fixture
from tests.examples.test_receiving_contract import Receiving
from tests.support import toolchains
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_postgres
LANGUAGES = [
    pytest.param(toolchains.build_java, id="java", marks=[pytest.mark.needs_java, pytest.mark.soak]),
    pytest.param(toolchains.build_node, id="node", marks=pytest.mark.needs_npm),
]
END_BLOCKED = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"


@pytest.fixture(scope="module", params=LANGUAGES)
def command(request, tmp_path_factory):
    return request.param(tmp_path_factory.mktemp("build"))


@pytest.fixture
def it(command, postgres, tmp_path):  # noqa: F811
    """A group in which the first failure makes a dead letter."""
    with ExitStack() as stack:
        made = Receiving(stack, command, postgres, tmp_path)
        made.admin.update_group("bank-b", retry=Retry(attempts_max=1))
        yield made


def test_an_outage_uses_no_attempts_and_a_compressed_body_is_applied(it, postgres):  # noqa: F811
    with Tally(it.cluster.url, compression="zstd") as tally:
        tally.publish("transfers", {"to": "hanmeimei", "amount": 1, "note": "x" * 5_000}, key="k")
    it.db.execute("DROP ROLE IF EXISTS teller; CREATE ROLE teller LOGIN SUPERUSER")
    url = f"postgresql://127.0.0.1:{postgres.port}/postgres?user=teller"
    with it.bank.holding(BEFORE_THE_UPDATE):
        receiver = it.bank.start("receive", DATABASE_URL=url, JDBC_URL=f"jdbc:{url}")
        it.bank.wait_for_blocked()
        it.db.execute("ALTER ROLE teller NOLOGIN")
        it.db.execute(END_BLOCKED)
    wait_for("a lost and a refused connection", lambda: receiver.output.count("waiting ") >= 2)
    it.db.execute("ALTER ROLE teller LOGIN")
    it.expect(1)


@pytest.mark.soak
def test_a_message_that_breaks_every_connection_becomes_a_dead_letter(it):
    it.db.execute(
        """CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); RETURN NULL; END';
        CREATE TRIGGER die AFTER UPDATE ON account FOR EACH ROW WHEN (NEW.balance = 1013) EXECUTE FUNCTION die()"""
    )
    it.send(13)
    it.send(1)
    it.bank.start("receive")
    it.bank.expect_in_the_end(1000, 1001)
    assert len(list(it.admin.list_dead_letters("bank-b", "transfers"))) == 1


@pytest.mark.soak
def test_only_a_suspect_is_charged_for_a_crash(it):
    it.send(13)
    it.send(1)
    with it.bank.holding(BEFORE_THE_UPDATE):
        for _ in range(2):
            receiver = it.bank.start("receive")
            it.bank.wait_for_blocked()
            receiver.kill()
            it.db.execute(END_BLOCKED)
    it.bank.start("receive")
    it.expect(1, ["lease ended"])


def test_missing_heartbeats_make_the_checker_reconnect(it):
    def prepare():
        messages = [{"topic": "transfers", "key": "k"}]
        request = broker_pb2.PrepareTransactionRequest(producer_group="bank-a", messages=messages)
        return it.broker.Prepare(request, timeout=RUN_S).id

    with TcpProxy(it.cluster.addresses) as proxy:
        checker = it.bank.start("check", TALLYMQ_SERVER=proxy.address, HEARTBEAT_MS="1000")
        checker.wait_to_print(f"rollback {prepare()}")
        it.bank.wait_until_decided()
        proxy.forget()
        checker.wait_to_print(f"rollback {prepare()}")
    assert "the Checks stream is silent" in checker.output
