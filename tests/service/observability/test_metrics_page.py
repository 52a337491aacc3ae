"""The metrics reference lists exactly what a node exports, with each metric's type and help text."""

import re
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from tests.support.service.metrics import documented_metrics
from tests.support.service.running import running


async def test_the_page_about_the_metrics_has_each_that_a_node_shows(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, webhook_targets="localhost") as node:
        await node.create_topic()
        text = node.node._metrics.page().decode()
    shown = {}
    for family in text_string_to_metric_families(text):
        name = f"{family.name}_total" if family.type == "counter" else family.name
        if not name.endswith("_created"):
            labels = {label for sample in family.samples for label in sample.labels} - {"le"}
            shown[name] = (family.type, family.documentation, labels)
    rows = {name.strip("`"): row for name, *row in documented_metrics()}
    values = {sample.name: sample.value for each in text_string_to_metric_families(text) for sample in each.samples}
    for old, (replacement,) in [(name, row) for name, row in rows.items() if len(row) == 1]:
        assert (shown[old][0], values[old]) == ("gauge", values[replacement.strip("`")]), old
    assert sorted(rows) == sorted(shown)
    assert len(rows) == len(documented_metrics()), "one is there twice"
    for name, (kind, documentation, labels) in shown.items():
        if len(rows[name]) == 1:
            continue
        told_kind, told_labels, words, _advice = rows[name]
        assert told_kind == kind, name
        assert words.startswith(f"{documentation}."), name
        # A metric without samples shows no labels.
        assert labels <= set(re.findall(r"`(\w+)`", told_labels)), name
