"""`tallymq audit list` on a real node."""

import pytest

from tests.service.security.calls import fetch
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 2}


def test_the_log_survives_a_crash_and_is_filtered_paged_and_printed_as_text(bare_cli, tmp_path, monkeypatch):
    with Cluster.create(tmp_path, 1, SMALL) as cluster:
        cluster.start()
        (node,) = cluster.nodes

        def run(line, code=0):
            done = bare_cli("--server", cluster.addresses, "--timeout", "60s", *line.split())
            assert done.code == code, done.err
            return done

        def listed(options):
            return [(each["action"], each["resource"]) for each in run(f"audit list -o json {options}").data]

        run("topic create orders --class bulk")
        monkeypatch.setenv("TALLYMQ_CREDENTIAL", run("auth enable -o json").data["access_key"])
        run("topic delete orders --yes")
        node.kill()
        node.start()
        node.wait_ready()
        changes = [("delete_topic", "orders"), ("set_auth_mode", None), ("create_topic", "orders")]
        assert listed("--changes --since 1h") == changes
        assert listed("--user admin") == listed("--action delete_*") == changes[:1]
        first = run("audit list --changes --limit 2")
        assert listed(f"--changes --after {first.err.split()[-1]}") == changes[2:]
        run("audit list --after 00", code=4)

        assert fetch(node.metrics_port, "DELETE", "/v1/topics/%1b%5b31m%0a%5bbold%5d")[0] == 401
        assert wait_for("the denial", lambda: listed("--denied")) == [("delete_topic", "\x1b[31m\n[bold]")]
        table = run("audit list --denied").out
        assert ("\x1b" in table, "[bold]" in table, len(table.splitlines())) == (False, True, 2)
