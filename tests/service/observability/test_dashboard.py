"""The Grafana dashboard has valid queries on metrics that a node exports, and those follow the conventions."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.service.metrics import documented_metrics

pytestmark = pytest.mark.needs_promtool

DASHBOARD = Path(__file__).resolve().parents[3] / "packaging/grafana/tallymq.json"


def test_every_query_parses_and_treats_its_metrics_by_their_type(tmp_path):
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    kinds = {name.strip("`"): kind for name, kind, *_ in documented_metrics()}
    for query in queries:
        for in_rate, name, selector in re.findall(r'(rate\()?(tallymq_\w+)(\{job="\$job")?', query):
            assert kinds[name.removesuffix("_bucket")] in (("counter", "histogram") if in_rate else ("gauge",)), query
            assert selector, f"{query} mixes clusters"
    rules = [{"record": f"q{n}", "expr": each.replace("$__rate_interval", "1m")} for n, each in enumerate(queries)]
    file = tmp_path / "queries.json"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    ran = subprocess.run(["promtool", "check", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


async def test_promtool_finds_no_fault_in_the_metrics(instant):
    page = instant.node.parts.core.metrics.page()
    ran = subprocess.run(["promtool", "check", "metrics"], input=page, capture_output=True, check=False)  # noqa: ASYNC221 - brief
    assert ran.returncode == 0, ran.stderr
