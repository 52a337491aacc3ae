"""Every page and form fits a phone, even with the longest names."""

import pytest

from tallymq.service.fronts.http.console.pages import ROUTES
from tallymq.service.fronts.http.console.visit import Page, url

pytestmark = [pytest.mark.long, pytest.mark.needs_chromium]

TOPIC, GROUP, PRODUCER, USER, KEY, REASON = (f"{name}{'x' * 120}" for name in "tgpukr")
TENANT = "n" * 63


@pytest.mark.soak
def test_no_cell_link_or_control_is_out_of_reach(console, api):
    api.call(f"PUT /tenants/{TENANT}")
    api.call(f"PUT /topics/{TOPIC}", queue_count=1)
    api.call(f"PUT /groups/{GROUP}")
    api.call(f"POST /users/{USER}/grant", grants=[{"permission": "consume", "kind": "topic", "pattern": TOPIC}])
    message_id, _ = api.send(TOPIC, *[{"key": KEY, "body": REASON, "headers": {KEY: KEY}}] * 2)
    dead, failing = api.receive(TOPIC, GROUP, 2)
    api.bury([dead], REASON)
    api.call("POST /nack", receipts=[failing["receipt"]], reason=REASON, delay_ms=3_600_000)
    transaction_id = api.prepare(TOPIC, PRODUCER, key=KEY)["id"]
    queries = {
        "transaction": {"id": transaction_id},
        "search": {"q": KEY},
        "trace": {"q": KEY},
        "topic": {"name": TOPIC},
        "messages": {"topic": TOPIC},
        "message": {"id": message_id},
        "group": {"name": GROUP},
        "dead-letters": {"group": GROUP, "topic": TOPIC},
        "user": {"name": USER},
        "tenant": {"name": TENANT},
    }
    pages = [each.path for each in ROUTES if isinstance(each, Page) and each.path != "message/body"]
    actions = {url(each.path) for each in ROUTES if not isinstance(each, Page)}
    forms = {}
    for path in pages:
        console.open(url(path, **queries.get(path, {})))
        console.check_phone(f"long-{path or 'overview'}")
        links = console.main.locator("a").evaluate_all("all => all.map((each) => [each.pathname, each.href])")
        forms |= {action: address for action, address in links if action in actions}
    assert len(forms) > 25
    for address in forms.values():
        console.open(address)
        console.check_phone()
