"""The relay's guide works as written: with psql, a trigger and the Node.js example."""

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tallymq.databases.schema import statements
from tests.sdk.outbox.test_outbox import Seen
from tests.support import toolchains
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

GUIDE = (toolchains.EXAMPLES.parent / "docs/guides/relay.md").read_text("utf-8")


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)


def test_the_guide_shows_the_examples_code() -> None:
    block = blocks("js")[0]
    assert textwrap.indent(block, "  ") in (toolchains.EXAMPLES / "node/src/bank.ts").read_text("utf-8")


@pytest.mark.needs_postgres
@pytest.mark.needs_npm
@pytest.mark.soak
def test_psql_a_trigger_and_node_publish_with_an_insert(tmp_path: Path) -> None:
    with Postgres() as postgres, Cluster.create(tmp_path, node_count=1) as cluster:
        cluster.start()
        for topic in ("transfers", "accounts"):
            cluster.create_topic(topic, order="key")
        accounts = (toolchains.EXAMPLES / "accounts.sql").read_text("utf-8")
        for_policy = "CREATE ROLE relay; CREATE TABLE outbox ()"
        script = ";\n".join([*statements("postgresql"), accounts, for_policy, *blocks("sql")])
        psql = [postgres.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", postgres.url]
        subprocess.run(psql, input=script, text=True, timeout=120, check=True)
        environment = os.environ | {"TALLYMQ_SERVER": cluster.addresses, "DATABASE_URL": postgres.url}
        with subprocess.Popen([sys.executable, "-m", "tallymq.cli", "relay", postgres.url], env=environment) as relay:
            try:
                node = [*toolchains.build_node(), "insert", "lilei", "hanmeimei", "5"]
                subprocess.run(node, env=environment, timeout=120, check=True)
                with Seen(cluster, "transfers") as transfers, Seen(cluster, "accounts") as changes:
                    assert transfers.wait(2) == [{"to": "hanmeimei", "amount": amount} for amount in (100, 5)]
                    (change,) = changes.wait(1)
                    assert change == {"old": {"id": "lilei", "balance": 1000}, "new": {"id": "lilei", "balance": 995}}
            finally:
                relay.kill()
