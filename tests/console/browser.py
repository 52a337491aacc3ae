"""Drives the console in Chromium."""

import copy
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Locator, expect, sync_playwright

from tests.support.nodes import Node

TIMEOUT_MS = 150_000
"""After a slow refresh, a live page waits up to a minute for the next."""
MARKUP = "<img src=x id=injected>\"'><script>alert(1)</script>{{7*7}}"
"""Text that must stay text."""
DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 390, "height": 740}
_ARGUMENTS = ("--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
_PARTS = ".account p, .side a, main :is(tbody th, td, td small, a, button, input, select, textarea, .badge, time)"
_OUT_OF_REACH = f"""() => [...document.querySelectorAll("{_PARTS}")].filter((each) => {{
    const box = each.getBoundingClientRect();
    if (!each.checkVisibility()) return !each.closest("[hidden], [type=hidden]");
    if (box.width && (box.left < 0 || box.right > innerWidth)) return true;
    return each.matches("td, th, .badge, .button") && each.scrollWidth > each.clientWidth + 1;
}}).map((each) => each.outerHTML.slice(0, 200))"""
"""Lists the cells, links and controls that are hidden, beside the screen or cut."""


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=_ARGUMENTS)


def address_of(node: Node) -> str:
    return f"http://{node.host}:{node.metrics_port}"


class Console:
    """One browser tab with its own cookies. `errors` collects script errors, CSP violations and failed requests."""

    def __init__(self, browser: Browser, address: str, **options: object) -> None:
        self.context = browser.new_context(base_url=address, **{"viewport": DESKTOP, **options})
        self.context.set_default_timeout(TIMEOUT_MS)
        self.errors: list[str] = []
        self._open_tab()

    def other_tab(self) -> Console:
        """Return a second tab of this browser. It shares the cookies and `errors`."""
        other = copy.copy(self)
        other._open_tab()
        return other

    def _open_tab(self) -> None:
        self.page = self.context.new_page()
        self.main = self.page.locator("main")
        self.page.on("console", lambda each: each.type == "error" and self.errors.append(each.text))
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("dialog", lambda dialog: (self.errors.append("a dialog opened"), dialog.dismiss()))

    def open(self, path: str) -> None:
        self.page.goto(path)

    def click(self, name: str, within: Locator | None = None) -> None:
        """Press a link or button of the page's content, and wait for the next page."""
        with self.page.expect_navigation():
            self.control(name, within).click()

    def double_click(self, name: str) -> None:
        """Press a button twice, with the pause of a hand, and wait for the next page."""
        with self.page.expect_navigation():
            self.control(name).dblclick(delay=30)

    def control(self, name: str, within: Locator | None = None) -> Locator:
        """Return the first link or button of this name."""
        area = within or self.main
        link = area.get_by_role("link", name=name, exact=True)
        return link.or_(area.get_by_role("button", name=name, exact=True)).first

    def fill(self, **values: str) -> None:
        """Set form fields by name."""
        for name, value in values.items():
            field = self.main.locator(f"[name={name}]:not([type=hidden])").first
            if field.evaluate("each => each.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def row(self, text: str) -> Locator:
        return self.main.locator("tbody tr", has_text=text)

    def shows(self, *texts: str) -> None:
        """Wait until the page has these texts. A live page may need a refresh for that."""
        for text in texts:
            expect(self.main).to_contain_text(text)

    def fails(self, status: int, *texts: str) -> None:
        """Check that the last page was an error, which Chromium also logs."""
        for text in texts:
            expect(self.page.get_by_role("alert")).to_contain_text(text)
        while not self.errors:
            self.page.wait_for_event("console")
        assert f"status of {status}" in self.errors.pop()

    def check(self, name: str) -> None:
        """Check accessibility, escaping and the phone layout. CONSOLE_SCREENSHOTS=folder saves pictures."""
        assert self.page.locator("#injected, main script").count() == 0
        self._check_axe({"resultTypes": ["violations"], "preload": False})
        self._save(f"{name}-light")
        self.page.emulate_media(color_scheme="dark")
        self._save(f"{name}-dark")
        self.page.set_viewport_size(PHONE)
        self._check_axe({"resultTypes": ["violations"], "preload": False, "runOnly": ["color-contrast"]})
        self.page.emulate_media(color_scheme="light")
        self.check_phone(name)

    def check_phone(self, name: str = "form") -> None:
        """Check that a phone shows every cell, link and control without scrolling sideways."""
        self.page.set_viewport_size(PHONE)
        self._save(f"{name}-phone")
        assert self.page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], self.page.url
        assert self.page.evaluate(_OUT_OF_REACH) == [], self.page.url
        self.page.set_viewport_size(DESKTOP)

    def _check_axe(self, options: dict[str, object]) -> None:
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(Axe().axe_script)
        # Without the live marks, no refresh replaces elements while axe looks at them.
        found = self.page.evaluate(
            """async (options) => {
                const regions = [...document.querySelectorAll("[data-live], [data-follows]")];
                regions.forEach((each) => { delete each.dataset.live; delete each.dataset.follows; });
                const { violations } = await axe.run(options);
                regions.forEach((each) => { each.dataset.follows = ""; });
                return violations.map((each) => [each.impact, each.id, each.nodes[0].html]);
            }""",
            options,
        )
        assert [each for each in found if each[0] in ("serious", "critical")] == [], found

    def _save(self, name: str) -> None:
        if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
            self.page.screenshot(path=Path(folder, f"{name}.png"), full_page=True, caret="initial")
