"""What the script and the frame do for every page, in Chromium against three nodes."""

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.long, pytest.mark.needs_chromium]


def open_with_clock(console, path):
    """Open a page whose timers the test can advance."""
    console.page.clock.install()
    console.open(path)


def refresh(console):
    console.page.clock.fast_forward(61_000)


def test_a_page_refreshes_under_the_focus_and_leaves_it_on_its_row(console, api):
    api.call("PUT /groups/m-focused")
    open_with_clock(console, "/console/groups")
    console.page.keyboard.press("Tab")
    console.control("m-focused").focus()
    api.call("PUT /groups/a-above")
    refresh(console)
    console.shows("a-above")
    expect(console.control("m-focused")).to_be_focused()


def test_a_region_with_a_selection_says_that_it_is_paused_until_the_selection_ends(console, api):
    api.call("PUT /groups/selected")
    open_with_clock(console, "/console/groups")
    console.control("selected").select_text()
    api.call("PUT /groups/newer")
    refresh(console)
    console.shows("Out of date", "paused while you select")
    expect(console.main.locator("[data-paused]")).to_have_css("outline-style", "dashed")
    assert console.page.evaluate("getSelection().toString()") == "selected"
    console.main.locator("h1").click()
    refresh(console)
    console.shows("newer")
    expect(console.page.locator("#stale")).to_be_hidden()


def test_a_page_whose_refresh_hangs_or_fails_says_that_it_is_out_of_date(console, api):
    api.call("PUT /groups/doomed")
    open_with_clock(console, "/console/group?name=doomed")
    held = []
    console.page.route("**/console/group?*", lambda route: held.append(route), times=1)
    with console.page.expect_request("**/console/group?*"):
        refresh(console)
    expect(console.page.locator("#stale")).to_be_in_viewport()
    api.call("DELETE /groups/doomed")
    held[0].continue_()
    expect(console.page.locator("#stale")).to_contain_text(
        "It could not be refreshed. The consumer group does not exist"
    )
    console.page.close()
    console.errors[:] = [each for each in console.errors if "status of 404" not in each]


def test_a_users_page_refreshes_and_links_to_the_records_about_the_user(console, api):
    api.call("POST /users/watched/grant", grants=[{"permission": "consume", "kind": "topic", "pattern": "first"}])
    open_with_clock(console, "/console/user?name=watched")
    api.call("POST /users/watched/grant", grants=[{"permission": "consume", "kind": "topic", "pattern": "second"}])
    refresh(console)
    console.shows("second")
    console.click("Records about it")
    expect(console.row("add_grants")).to_have_count(2)


def test_a_double_click_submits_once_and_the_keyboard_copies_the_key(console):
    console.context.grant_permissions(["clipboard-read", "clipboard-write"])
    posts = []
    console.page.on("request", lambda each: each.method == "POST" and posts.append(each))
    console.open("/console/user/create")
    console.fill(name="twice")
    console.double_click("Create user")
    key = console.main.locator("#key").inner_text()
    assert len(posts) == 1
    for pressed in ("Tab", "Enter", "Tab", "Enter"):
        console.page.keyboard.press(pressed)
    console.shows("Copied.")
    assert console.page.evaluate("navigator.clipboard.readText()") == key

    console.page.evaluate("navigator.clipboard.writeText = undefined")
    console.page.keyboard.press("Enter")
    console.shows("It is selected")
    assert console.page.evaluate("getSelection().toString()") == key


@pytest.mark.soak
def test_a_form_above_the_limit_is_not_sent_until_it_is_shortened(console, api):
    api.call("PUT /topics/large", queue_count=1)
    console.open("/console/topic/publish?topic=large")
    # Each of these takes nine bytes in the form.
    console.fill(body=("€" * 99 + "\n") * 1_200)
    expect(console.main.locator("[name=body]:invalid")).to_have_count(1)
    console.fill(body="short")
    console.click("Publish")
    console.shows("Published message")


def test_a_slash_searches_from_a_page_without_a_filter(console):
    console.open("/console/quotas")
    console.page.keyboard.type("/a/b\n")
    expect(console.main.locator("[name=q]")).to_have_value("a/b")


@pytest.mark.parametrize(
    ("path", "typed", "button", "status", "error"),
    [
        ("search", {"q": "order-1", "topic": "missing", "since": "1h ago"}, "Search", 404, "missing"),
        ("trace", {"q": "order-1", "until": "soon"}, "Trace", 400, "Until"),
        ("transactions", {"state": "all", "group": "shop", "older_than": "5"}, "Filter", 400, "Older than"),
        ("audit", {"show": "denials", "user": "ann", "since": "then"}, "Filter", 400, "Since"),
        ("messages?topic=typed", {"queue": "", "offset": "3"}, "Show", 400, "needs a queue"),
        ("messages?topic=typed", {"queue": "1", "offset": "x"}, "Show", 400, "Offset"),
    ],
)
@pytest.mark.sample(1)
def test_a_rejected_filter_stays_below_its_error_without_results(console, api, path, typed, button, status, error):
    api.call("PUT /topics/typed", queue_count=2)
    console.open(f"/console/{path}")
    console.fill(**typed)
    console.click(button)
    console.fails(status, error)
    for name, value in typed.items():
        expect(console.main.locator(f"[name={name}]:not([type=hidden])")).to_have_value(value)
    expect(console.main.locator("table, .empty")).to_have_count(0)


def test_back_keeps_what_was_typed(console, api):
    api.call("PUT /topics/typed", queue_count=2)
    api.call("PUT /groups/typed")
    console.open("/console/group/reset?name=typed&topic=typed")
    console.fill(to="time", time="2h ago")
    console.click("Show the plan")
    console.page.go_back()
    assert console.page.locator("#field-time").input_value() == "2h ago"
    console.open("/console/topic/publish?topic=typed")
    console.fill(key="order-1")
    console.click("Publish")
    console.page.go_back()
    assert console.page.locator("#field-key").input_value() == "order-1"
