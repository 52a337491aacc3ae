"""The built site: its search finds names and answers questions, and its tables fit their pages."""

import json
import subprocess
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.console.browser import chromium
from tests.manual import names
from tests.support.paths import ROOT

pytestmark = pytest.mark.soak

SITE = ROOT / "build/docs/html"
BUILD_S = 600
# The theme has one layout for wide screens, and another for laptops below 1,312 pixels.
WIDTHS = (1920, 1280)
# A query, and the start of the address that one of its first five hits must have.
QUESTIONS = {
    "cron": "docs/guides/recipes.html#periodic-jobs",
    "graceful shutdown": "docs/guides/web-servers.html#graceful-shutdown",
    "maximum message size": "docs/limits.html#maximum-message-size",
    "DLQ": "docs/guides/dead-letters.html",
    "exactly once": "docs/faq.html#is-delivery-exactly-once",
    "timeout": "docs/libraries.html#handler-timeout",
    "handler_timeout_s": "api/tallymq.html#name-handler_timeout_s",
    "How can I stop a task that I have already enqueued from Sidekiq, and cancel it?": "docs/faq.html#how-do-i-cancel",
    "my subscriber gets the same event twice": "docs/troubleshooting.html#duplicates",
    "Is it possible to run more workers than partitions?": "docs/faq.html#do-consumers-rebalance",
    "how many retries": "docs/guides/consumers.html#how-many-retries",
    "right to be forgotten": "docs/faq.html#how-do-i-erase-personal-data",
    "subscriber receives nothing": "docs/troubleshooting.html#a-message-does-not-arrive",
    "split a service": "docs/guides/changing.html#splitting-a-service",
    "default retention": "docs/guides/topics.html#how-long-messages-are-kept",
}


@pytest.fixture(scope="module", autouse=True)
def built_site() -> None:
    subprocess.run(["make", "docs"], cwd=ROOT, check=True, timeout=BUILD_S)


@pytest.fixture(scope="module")
def page() -> Iterator[Page]:
    with chromium() as browser:
        yield browser.new_page()


@pytest.mark.needs_node
def test_the_search_finds_every_name_on_its_page() -> None:
    wanted = names.in_markdown() | names.in_docstrings()
    # A user may search for a Spring property by its whole name too.
    wanted["docs/guides/java"] |= {f"tallymq.{name}" for name in names.spring("TallyProperties")}
    queries = sorted(set().union(*wanted.values()))
    searched = subprocess.run(
        ["node", Path(__file__).with_name("search.js"), SITE],
        input=json.dumps(queries), stdout=subprocess.PIPE, text=True, check=True, timeout=BUILD_S,
    )  # fmt: skip
    hits = json.loads(searched.stdout)
    missing = [
        f"{name} on {pattern}"
        for pattern, group in wanted.items()
        for name in sorted(group)
        if not any(fnmatch(found, pattern) for found, _anchor, _title in hits[name])
    ]
    assert missing == []


@pytest.mark.needs_chromium
@pytest.mark.parametrize("question", QUESTIONS)
def test_a_question_finds_its_answer_among_the_first_five_hits(page: Page, question: str) -> None:
    page.goto((SITE / "index.html").as_uri())
    page.get_by_role("textbox", name="Search").fill(question)
    page.keyboard.press("Enter")
    expect(page.locator(".search-summary")).to_contain_text("Search finished")
    hits = [link.get_attribute("href") for link in page.locator("ul.search > li > a").all()[:5]]
    assert any(hit.startswith(QUESTIONS[question]) for hit in hits), hits


@pytest.mark.needs_chromium
def test_no_table_is_cut_off_on_a_wide_screen_or_a_laptop(page: Page) -> None:
    with_tables = [path for path in sorted(SITE.rglob("*.html")) if "table-wrapper" in path.read_text("utf-8")]
    assert SITE / "docs/configuration.html" in with_tables
    cut_off = []
    for path in with_tables:
        page.goto(path.as_uri())
        for width in WIDTHS:
            page.set_viewport_size({"width": width, "height": 800})
            excess = page.locator(".table-wrapper").evaluate_all(
                "tables => tables.map((each) => each.scrollWidth - each.clientWidth)"
            )
            cut_off += [f"{path.relative_to(SITE)} at {width}: {pixels} px" for pixels in excess if pixels > 0]
    assert cut_off == []
