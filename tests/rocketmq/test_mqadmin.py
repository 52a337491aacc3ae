"""RocketMQ's own `mqadmin`, against three nodes."""

import re
from itertools import takewhile
from pathlib import Path
from subprocess import PIPE, STDOUT, Popen

import pytest

from benchmarks.rocketmq.__main__ import HERE, java
from tallymq import Tally
from tests.rocketmq.drivers import Driver
from tests.support.rocketmq import remoting_cluster
from tests.support.toolchains import QUICK_JVM, compile_maven
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.needs_java]


@pytest.fixture
def program(tmp_path):
    compile_maven(HERE / "server")
    runner = str(Path(__file__).parent / "remoting" / "Commands.java")
    command = java("server", tmp_path, *QUICK_JVM, runner, "org.apache.rocketmq.tools.command.MQAdminStartup")
    with Popen(command, stdin=PIPE, stdout=PIPE, stderr=STDOUT, text=True) as running:
        yield running
        running.kill()


def test_the_everyday_commands_work(tmp_path, program):
    def mqadmin(words, may_fail=False):
        """Return the output with single spaces."""
        print(words, "-n", addresses, file=program.stdin, flush=True)
        output = "".join(takewhile(lambda line: line != "END\n", program.stdout))
        print(output)
        assert may_fail or "Exception" not in output
        return " ".join(output.split())

    with remoting_cluster(tmp_path / "cluster") as (cluster, addresses), Tally(cluster.url) as tally:
        # A JVM that is still loading classes can exceed the timeout of its first request.
        wait_for("the list", lambda: "TallyMQ-" in mqadmin("clusterList", may_fail=True))
        assert "success" in mqadmin("updateTopic -c DefaultCluster -t orders -r 1 -w 1")
        (identifier,) = re.findall(r"SEND_OK (\w+)", mqadmin("sendMessage -t orders -p paid -k order-7"))
        assert mqadmin("topicStatus -t orders").count("tests 0 0 1") == 1
        assert f"{identifier} 0 0" in mqadmin("queryMsgByKey -t orders -k order-7")
        with Driver("java5", tmp_path, endpoints=addresses) as driver:
            driver("push", name="push", topic="orders", group="readers")
            driver.next("pushed", "orders")
            wait_for("the committed offset", lambda: tally.admin.describe_group("readers").lag == 0)
            assert "Keys: [order-7]" in mqadmin(f"queryMsgByUniqueKey -t orders -i {identifier}")
            assert "orders tests 0 1 1 0" in mqadmin("consumerProgress -g readers")
            assert "readers 1 " in mqadmin("consumerProgress")
            assert "tests 0 0" in mqadmin("resetOffsetByTime -g readers -t orders -s 1")
            assert driver.next("pushed", "orders")["body"] == "paid"
        assert {"orders", "%RETRY%readers"} <= set(mqadmin("topicList").split())
        assert "from NameServer success" in mqadmin("deleteTopic -c tests -t orders")
        assert not list(tally.admin.list_topics())
