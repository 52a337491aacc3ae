"""The current SDK finishes the sagas and ships the rows that a release left, and respects what that has pruned."""

import pytest

from tests.compatibility import tables
from tests.compatibility.adoption import adopt_if_moved
from tests.compatibility.deployment import restored
from tests.compatibility.releases import (
    VERSION_0_3,
    VERSION_0_11,
    code_of,
    is_since,
    recording_id,
    recordings,
    soak_unless,
)
from tests.compatibility.workflows import PROGRAM, REPLIES, STAGES, insert_row
from tests.support.releases import LATEST_RELEASE
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]

# The saga "uncommitted" has no effect: its starter died before the database committed.
DONE = ("pruned", "done", "first-step", "second-step", "confirming", "replied", "committed", "new")
FAILED = ("failed", "to-decline", "compensating", "stuck", "timing-out")
EVENTS = [
    *(f"{name}: {what}" for name in DONE for what in ("reserve", "charge", "confirm", "done with reserve and charge")),
    *(f"{name}: {what}" for name in FAILED for what in ("reserve", "release", "failed")),
    *("done: exists", "paid pruned", "paid done"),
]
# Since 0.11.0, an operator has aborted one saga and closed another, whose first command was under way.
ENDED = {"aborted": "failed", "closed": "closed"}
ENDED_EVENTS = ["aborted: reserve", "aborted: release", "aborted: failed", "closed: reserve"]
# The relays of 0.2.0 shipped rows as half messages.
HALF_MESSAGE_STAGES = ("prepared", "marked", "shipped", "waiting")


def database_of(archive):
    return archive.name.partition(".")[0]


def case(archive, state):
    name = f"{recording_id(archive)}-{state}"
    marks = tables.NEEDS.get(database_of(archive), []) + soak_unless(name == f"{LATEST_RELEASE}-postgresql-unmigrated")
    return pytest.param((archive, state), id=name, marks=marks)


@pytest.fixture(
    scope="module",
    params=[case(path, state) for path in recordings("*.workflows.tar.xz") for state in ("unmigrated", "migrated")],
)
def recording(request):
    return request.param


@pytest.fixture(scope="module")
def shop(recording, tmp_path_factory):
    archive, state = recording
    with restored(archive, tmp_path_factory.mktemp("shop")) as deployment:
        if state == "migrated":
            tables.migrate({}, database_of(archive), deployment.engine)
        yield deployment


def events_of(archive):
    return sorted(EVENTS + ENDED_EVENTS if is_since(archive, VERSION_0_11) else EVENTS)


def finish_sagas(shop, archive):
    shop.run(PROGRAM, "start", "done", "new")
    shop.cli.run("saga retry stuck", shop.database_url)
    shop.wait_for_events(*events_of(archive))
    adopt_if_moved(archive, shop.cli, shop.engine, "shop")
    shop.cli.run("transaction list --in-doubt --group shop", until=lambda found: not found)
    shop.wait_until_finished("store", "reserve")
    shop.wait_until_finished("shop", REPLIES)
    assert shop.events() == events_of(archive)


def messages(shop, topic):
    found = shop.cli.run(f"message tail {topic}")
    for each in found:
        headers = {header["name"]: header["value"] for header in each["headers"]}
        assert (each["key"], each["tag"], headers["name"]) == ("k", "t", "value")
    return [each["body"] for each in found]


def test_sagas_finish_and_a_replay_repeats_nothing_even_where_rows_were_pruned(shop, recording):
    with shop.running(PROGRAM, "starter"), shop.running(PROGRAM, "participant"):
        finish_sagas(shop, recording[0])
        for topic, option, reason in (("payments", "", "inbox pruned"), ("reserve", "--reapply", "barrier pruned")):
            shop.cli.run(f"group reset store {topic} --to earliest --yes {option}")
            shop.wait_until_finished("store", topic)
            (letter,) = shop.dead_letters("store", topic)
            assert (letter["offset"], reason in letter["reason"]) == (0, True)
        shop.wait_until_finished("shop", REPLIES)
    assert shop.events() == events_of(recording[0])
    ended = ENDED if is_since(recording[0], VERSION_0_11) else {}
    states = {each["id"]: each["state"] for each in shop.cli.run("saga list", shop.database_url)}
    assert states == dict.fromkeys(DONE[1:], "done") | dict.fromkeys(FAILED, "failed") | ended


def test_outbox_and_relay_rows_enter_their_topics_once_and_in_order(shop, recording):
    stages = STAGES if is_since(recording[0], VERSION_0_3) else HALF_MESSAGE_STAGES
    rejected = shop.cli.run("relay status", shop.database_url)["rejected_rows"]
    assert [each["refusal"] for each in rejected] == ["UNKNOWN_TOPIC"] * 2
    shop.cli.run("topic create missing --queues 1")
    for option in ("", "--group missing"):
        assert shop.cli.run(f"relay retry {option}", shop.database_url)["retried"] == 1
    with shop.running(PROGRAM, "ship", *stages, "missing"), shop.running("tallymq.cli", "relay", shop.database_url):
        insert_row(shop, "rows", "new")
        for topic in (*stages, "rows", "missing"):
            shop.cli.run(f"message tail {topic}", until=lambda found: "new" in [each["body"] for each in found])
        left = " UNION ALL ".join(f"SELECT 1 FROM tallymq_{name}" for name in ("messages", "rejected", "outbox"))
        wait_for("empty tables", lambda: not shop.column(left), pause_s=0.2)
    assert {stage: messages(shop, stage) for stage in stages} == {stage: ["first", "second", "new"] for stage in stages}
    assert messages(shop, "rows") == ["sent", "moved", "waiting", "new"]
    assert sorted(messages(shop, "missing")) == ["new", "rejected by the relay", "rejected in the outbox"]


@pytest.mark.soak
@pytest.mark.needs_release
@pytest.mark.parametrize(("released", "current"), [("starter", "participant"), ("participant", "starter")])
def test_sagas_finish_on_migrated_tables_while_one_side_still_runs_the_last_release(released, current, tmp_path):
    archive = recordings("sqlite.workflows.tar.xz")[-1]
    code = code_of(archive.parent.name)
    with restored(archive, tmp_path) as shop:
        tables.migrate({}, "sqlite", shop.engine)
        with shop.running(PROGRAM, released, code=code), shop.running(PROGRAM, current):
            finish_sagas(shop, archive)


@pytest.mark.soak
@pytest.mark.needs_release
def test_a_starter_of_the_last_release_follows_an_abort_and_a_close(tmp_path):
    archive = recordings("sqlite.workflows.tar.xz")[-1]
    code = code_of(archive.parent.name)
    with restored(archive, tmp_path) as shop:
        shop.cli.run("saga abort second-step --yes", shop.database_url)
        shop.cli.run("saga close first-step --reason settled --yes", shop.database_url)
        with shop.running(PROGRAM, "starter", code=code), shop.running(PROGRAM, "participant"):
            shop.wait_for_events("second-step: release", "second-step: failed", "first-step: reserve")
            shop.wait_until_finished("shop", REPLIES)
        assert shop.cli.run("saga show first-step", shop.database_url)["state"] == "closed"
        assert [each for each in shop.events() if each.startswith("first-step")] == ["first-step: reserve"]
        assert shop.events().count("second-step: failed") == 1
