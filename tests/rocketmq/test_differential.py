"""Every getter and property that RocketMQ's Java client shows is as on a RocketMQ broker, or is listed here."""

import json
import os
import re
import subprocess
import sys

import pytest

from benchmarks.rocketmq.__main__ import HERE
from tests.rocketmq.observed import observed_at
from tests.support.rocketmq import remoting_cluster
from tests.support.toolchains import ROOT, compile_maven

pytestmark = [pytest.mark.soak, pytest.mark.needs_java, pytest.mark.needs_root]

DIFFERENCES = {
    # Where and how a message is stored.
    ".*": "TALLYMQ_POSITION|getStoreSize|get(CommitLog|PreparedTransaction)Offset|TIMER_(ENQUEUE|DEQUEUE|OUT)_MS",
    "consumed large": "getBodyCRC|getSysFlag",
    "(retried|dead) .*": "REAL_TOPIC|REAL_QID|ORIGIN_MESSAGE_ID",
    "checked .*": "REAL_QID",
    "consumed unknown": "TRANSACTION_CHECK_TIMES",
    # It would make a half message of one that is sent on.
    "consumed .*": "PGROUP",
    # No message trace, and no recall.
    "(?!executed).*": "TRACE_ON|isTraceOn|getRecallHandle",
    # RocketMQ leaves them out of a batch.
    "consumed (first|second)": "CLUSTER|MSG_REGION",
    # It is a plain message here. RocketMQ prepares it again, and asks the first sender's group.
    "checked forwarded": ".*",
    "consumed forwarded": "TRAN_MSG|TRANSACTION_CHECK_TIMES|__transactionId__|getTransactionId|getSysFlag",
}
"""The names that may differ, by observation."""
RACES = re.compile(r"MAX_OFFSET|getQueueOffset")
"""These depend on when delayed messages and retries arrive, so only their form is compared."""
VARYING = {
    r"\b[0-9A-F]{32,}\b": "ID",
    r"\b\d{13}\b": "TIME",
    r"(?<=\d):\d+$": ":PORT",
    r"\b(bench|broker|tests)\b": "NAME",
}


def comparable(seen):
    """Return each value by observation and name. Messages' ids become their tags, so that a mix-up shows."""
    tags = {each["UNIQ_KEY"]: each["TAGS"] for name, each in seen.items() if name.startswith("consumed")}
    found = {}
    for observation, fields in seen.items():
        for name, value in fields.items():
            if any(re.fullmatch(at, observation) and re.fullmatch(names, name) for at, names in DIFFERENCES.items()):
                continue
            text = str(value.isdigit()) if RACES.fullmatch(name) else tags.get(value, value)
            for pattern, word in VARYING.items():
                text = re.sub(pattern, word, text)
            found[observation, name] = text
    return found


def test_senders_checkers_and_consumers_see_what_they_see_on_rocketmq(tmp_path):
    compile_maven(HERE / "server")
    # RocketMQ listens on every interface, so it gets a network of its own.
    isolated = ["unshare", "--net", sys.executable, "-m", "tests.rocketmq.observed", str(tmp_path / "rocketmq")]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    theirs = json.loads(subprocess.run(isolated, env=environment, stdout=subprocess.PIPE, check=True).stdout)
    with remoting_cluster(tmp_path / "tallymq", 1, rocketmq_create_topics=True) as (_, address):
        ours = observed_at(address, tmp_path)
    assert {"dead failing", "checked unknown", "consumed timed", "consumed forwarded"} <= theirs.keys()
    assert comparable(ours) == comparable(theirs)
