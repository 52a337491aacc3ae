"""The manual's KEDA query, evaluated by Prometheus on the metrics of a node."""

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tallymq.proto import messaging_pb2
from tests.support.service.running import batch, bodies

pytestmark = pytest.mark.needs_promtool

PAGE = Path(__file__).resolve().parents[3] / "docs/runbooks/kubernetes.md"


def assert_lag(folder, pages, expected):
    """Run the query on the metrics pages of some nodes."""
    (manifest,) = re.findall(r"```yaml\n(apiVersion: keda.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    query = yaml.safe_load(manifest)["spec"]["triggers"][0]["metadata"]["query"]
    series = [
        {"series": f'{name}{{instance="{number}",{labels}}}', "values": value}
        for number, page in enumerate(pages)
        for name, labels, value in re.findall(r"^(tallymq_group_\w+)\{(.+)\} (\S+)$", page.decode(), re.MULTILINE)
    ]
    check = {"expr": query, "eval_time": "0m", "exp_samples": [{"labels": "{}", "value": expected}]}
    file = folder / "lag.json"
    file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [check]}]}))
    ran = subprocess.run(["promtool", "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.long
async def test_the_query_gives_one_number_for_all_topics_of_the_group(instant, tmp_path):
    metrics = instant.node.parts.core.metrics
    assert_lag(tmp_path, [metrics.page()], 0)
    for topic, group in (("transfers", "bank-b"), ("fees", "bank-b"), ("clicks", "reports")):
        await instant.create_topic(topic, queue_count=1)
        await instant.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch(topic, bodies("a", "b"), 0, 1)]))
        fetch = messaging_pb2.FetchRequest(consumer_group=group, topic=topic, consumer=1, records_max=1)
        await instant.messaging.Fetch(fetch)
    await instant.node.parts.monitors.group_lags.refresh()
    # Just after a change of leader, Prometheus has the series of both nodes.
    assert_lag(tmp_path, [metrics.page()] * 2, 4)
