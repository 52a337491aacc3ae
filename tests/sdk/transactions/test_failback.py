"""Two MariaDB or MySQL servers change roles, and change them back."""

import re
from contextlib import ExitStack

import pytest

from tallymq import Tally
from tallymq._db import lineage
from tallymq.cli.exits import Exit
from tallymq.doctor import examine
from tests.support.replicas import ask
from tests.support.sdk import adapters
from tests.support.sdk.checks import ROLLED_BACK, decision_by, leave_in_doubt, run
from tests.support.sdk.transactions import wait_decided
from tests.support.servers import MariaDb, MySql
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

ON_MYSQL = pytest.param(MySql, marks=[pytest.mark.soak, pytest.mark.needs_mysql])


class Pair:
    """A primary, and a replica that follows it."""

    def __init__(self, stack, kind):
        options = ("--log-bin=bin", "--relay-log=relay", "--binlog-format=ROW", "--log-slave-updates")
        self._has_new_words = kind is MySql
        self.primary, self.replica = (stack.enter_context(kind(f"--server-id={each}", *options)) for each in (1, 2))
        self.follow(self.replica, self.primary)
        self.books.prepare()

    @property
    def books(self):
        return adapters.mariadb_bank(self.primary)

    def _position(self, server):
        return ask(server, "SHOW BINARY LOG STATUS" if self._has_new_words else "SHOW MASTER STATUS")[0][:2]

    def follow(self, replica, source):
        file, offset = self._position(source)
        sql = f"CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {source.port}, MASTER_USER = 'root', "
        sql += f"MASTER_LOG_FILE = '{file}', MASTER_LOG_POS = {offset}"
        if self._has_new_words:
            sql = sql.replace("CHANGE MASTER", "CHANGE REPLICATION SOURCE").replace("MASTER_", "SOURCE_")
        ask(replica, sql)
        ask(replica, "START REPLICA")

    def switch(self, *, is_circular=False):
        """Change roles. In a circular pair both servers go on replicating."""
        old, new = self.primary, self.replica
        ask(old, "SET GLOBAL read_only = ON")
        file, offset = self._position(old)
        assert ask(new, f"SELECT MASTER_POS_WAIT('{file}', {offset}, 60)")[0][0] >= 0
        if not is_circular:
            ask(new, "STOP REPLICA")
        ask(old, "STOP REPLICA")
        self.follow(old, new)
        ask(new, "SET GLOBAL read_only = OFF")
        self.primary, self.replica = new, old


@pytest.fixture(params=[pytest.param(MariaDb, marks=pytest.mark.needs_mariadb), ON_MYSQL])
def pair(request):
    with ExitStack() as stack:
        yield Pair(stack, request.param)


def test_each_primary_decides_what_the_one_before_it_left(cluster, topic, pair):
    for number in range(3):
        cluster.create_topic(name := f"{topic}-{number}")
        leave_in_doubt(cluster, name, pair.books, commits=False)
        pair.switch()
        assert decision_by(cluster, name, pair.books) == ROLLED_BACK
    assert "group" not in {each.check for each in examine(pair.books.url())}


def test_doctor_prints_the_command_for_a_primary_that_still_replicates(cluster, topic, pair, bare_cli):
    run(pair.books, lineage.heartbeat("mysql"))
    pair.switch(is_circular=True)
    leave_in_doubt(cluster, topic, pair.books, commits=False)
    pair.switch(is_circular=True)
    url = pair.books.url()
    with Tally(cluster.url, group=topic, checker=url) as tally:
        tally.start()
        (finding,) = wait_for("the finding", lambda: [each for each in examine(url) if each.check == "group"])
        assert "failback" in finding.problem
        assert bare_cli(*re.search(r"transaction adopt \w+", finding.fix)[0].split(), url, "--yes").code == Exit.OK
        assert wait_decided(cluster, topic).state == ROLLED_BACK
