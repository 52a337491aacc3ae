"""`tallymq apply` against a node that enforces grants."""

import re
import secrets
import shlex
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest

from tallymq import Retry, Tally
from tallymq.admin import AccessKey, Grant
from tallymq.admin._nodes import path_of
from tallymq.cli import progress
from tallymq.cli.apply import files
from tallymq.cli.command import Run
from tallymq.exceptions import Unauthenticated
from tallymq.proto import admin_pb2 as pb
from tests.support.cli.outcome import Outcome, Tallymq
from tests.support.credentials import enable_authorization
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.waiting import wait_for

GUIDE = (ROOT / "docs/guides/apply.md").read_text("utf-8")
HASH = "0" * 64


@dataclass
class Site:
    """`$` in a file stands for a name that no other test uses."""

    cli: Tallymq
    cluster: Cluster
    folder: Path
    tally: Tally
    name: str

    def apply(self, *texts: str, flags: str = "", key: str = "root.key") -> Outcome:
        paths = [self.folder / f"{number}.toml" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            heading = "" if "cluster =" in text else 'cluster = "tests"\n'
            path.write_text(heading + text.replace("$", self.name), "utf-8")
        return self.run("apply", *map(str, paths), *flags.split(), key=key)

    def run(self, *words: str, key: str = "root.key") -> Outcome:
        options = ("--server", self.cluster.addresses, "--timeout", "60s", "--credential-file", str(self.folder / key))
        return self.cli(*options, *words)

    def make_key(self, file: str) -> str:
        return self.cli("user", "make-key", str(self.folder / file)).out.strip()

    def expect_applied(self, *texts: str, flags: str = "") -> Outcome:
        applied = self.apply(*texts, flags=flags)
        assert applied.code == 0, applied.out + applied.err
        repeat = self.apply(*texts, flags="--dry-run")
        assert repeat.code == 0, repeat.out + repeat.err
        return applied

    def warnings(self, *texts: str, key: str = "root.key") -> list[str]:
        return self.apply(*texts, flags="--dry-run -o json", key=key).data["warnings"]

    def expect_no_audit_record(self, *texts: str, key: str = "root.key") -> None:
        before = self._audited_until_now()
        repeat = self.apply(*texts, key=key)
        assert repeat.code == 0, repeat.out + repeat.err
        assert self._audited_until_now()[1:] == before

    def _audited_until_now(self) -> list[tuple[str, str]]:
        """Return the records, newest first. The first is a marker, which is stored after all earlier changes."""
        self.tally.admin.create_group(f"marker-{secrets.token_hex(4)}")
        return [(each.action, each.resource) for each in self.tally.admin.list_audit_records(limit=1_000)]


@pytest.fixture(scope="module")
def root_key(cluster):
    return enable_authorization(cluster)


@pytest.fixture
def site(bare_cli, cluster, root_key, tmp_path):
    (tmp_path / "root.key").write_text(root_key)
    with Tally(cluster.url, credential=root_key, timeout_s=60) as tally:
        yield Site(bare_cli, cluster, tmp_path, tally, f"n{secrets.token_hex(4)}")


def test_the_guides_files_are_applied_in_order_and_a_repeat_changes_nothing(site):
    shop, staging = re.findall(r"```toml\n(.*?)```", GUIDE, re.DOTALL)
    texts = (shop, staging.replace("shop-staging", "tests"))
    admin = site.tally.admin
    plan = site.apply(*texts, flags="--dry-run -o json")
    assert plan.code == 8
    assert list(dict.fromkeys(step["kind"] for step in plan.data["steps"])) == ["group", "topic", "user"]
    assert plan.data["warnings"] == []
    assert "orders" not in [each.name for each in admin.list_topics()]

    site.expect_applied(*texts)
    orders = admin.describe_topic("orders").topic
    assert (orders.order, orders.queue_count, orders.retention) == ("key", 6, timedelta(days=2))
    assert admin.describe_group("billing").group.settings.attempts_max == 20
    assert admin.describe_group("billing").group.held_topics == ("orders",)
    assert admin.describe_group("mailer").group.topic_options["orders"].tags == "paid || refunded"
    assert Grant("decide", "producer_group", "checkout") in admin.describe_user("checkout").grants

    site.expect_no_audit_record(*texts)


def test_a_retention_of_seven_days_replaces_the_default(site):
    text = '[topics.$]\nretention = "7d"'
    site.expect_applied("[topics.$]")
    assert "this default retention keeps" in site.run("topic", "show", site.name).out
    assert "still has the default retention" in site.run("topic", "create", site.name, "--retention", "7d").err
    assert "from the default to 7d" in site.run("topic", "update", site.name, "--retention", "7d", "--dry-run").err
    assert "deletes it unread" in site.run("topic", "update", site.name, "--retention", "30d", "--dry-run").err
    assert "deletes it unread" in site.warnings(text.replace("7d", "30d"))[0]
    assert "retention: the default -> 7d" in site.expect_applied(text).out
    assert site.run("topic", "show", site.name, "-o", "json").data["has_default_retention"] is False


def test_the_guide_lists_every_key():
    tables = (files.TENANT_OPTIONS, files.TOPIC_OPTIONS, files.GROUP_OPTIONS, files.GROUP_TOPIC_OPTIONS)
    assert [key for options in (*tables, files.USER_OPTIONS) for key in options if f"`{key}`" not in GUIDE] == []


def test_every_setting_can_be_created_and_changed(site):
    def text(number: int) -> str:
        return f"""
            [tenants.$]
            max-stored = "{number}0GiB"
            max-groups = {number}0
            [topics."$/t"]
            queues = {number}
            retention = "{number}d"
            retention-bytes = "{number} GB"
            dedup_window = "{number}h"
            class = "bulk"
            max-rate = "{number},000/s"
            [groups."$/g"]
            attempts = {number}
            lease = "{number}m"
            backoff-min = "{number}s"
            backoff-max = "{number}m"
            max-rate = "{number}0/m"
            expire-after = "{number}d"
            keep-dead-letters = "{number}d"
            topics."$/t" = {{ attempts = {number}1, max-rate = {number}, tags = "*", where = " a = 1 " }}
            [users."$/u"]
            keys = ["{key}"]
            expires-after = "90d"
            max-byte-rate = "{number}MB"
        """

    key = site.make_key("u.key")
    site.expect_applied(text(2))
    changed = site.expect_applied(text(3)).out
    assert "retention: 2d -> 3d\n" in changed
    assert "max-rate: 20/m -> 30/m\n" in changed
    group = site.tally.admin.describe_group(f"{site.name}/g").group
    assert group.topic_settings[f"{site.name}/t"].backoff_max == timedelta(minutes=3)
    assert site.tally.admin.describe_user(f"{site.name}/u").keys[0].expires_time is not None


def test_every_spelling_of_no_limit_converges(site):
    limited = """
        [tenants.$]
        max-rate = 5
        [topics."$/t"]
        retention-bytes = "1GB"
        max-rate = 5
        [groups."$/g"]
        max-rate = "7/h"
        expire-after = "1d"
        keep-dead-letters = "forever"
        topics."$/t" = { max-rate = "120/m", tags = "b||a", where = "a = 1" }
    """
    unlimited = """
        [tenants.$]
        max-rate = "off"
        [topics."$/t"]
        retention-bytes = 0
        max-rate = "off"
        [topics."$/mail"]
        priority = true
        queues = 2
        [groups."$/g"]
        max-rate = "off"
        expire-after = "never"
        keep-dead-letters = "default"
        topics."$/t" = { max-rate = "off", tags = "*", where = "" }
    """
    site.expect_applied(limited)
    site.expect_applied(unlimited, flags="--yes")


def test_a_topics_lease_stays_when_that_of_its_group_changes(site):
    text = '[groups.$]\nlease = "{}"\n[groups.$.topics.$]\nattempts = 3\nlease = "30s"'
    site.expect_applied('[groups.$]\ntopics = ["$"]')
    site.expect_applied(text.format("30s"))
    site.expect_applied(text.format("5m"))


def test_a_changed_filter_needs_yes_also_where_the_group_holds_nothing(site):
    site.expect_applied("[topics.$]\n[groups.$]")
    assert site.run("group", "update", site.name, "--topic", site.name, "--tags", "paid").code == 0
    refused = site.apply('[groups.$.topics.$]\ntags = "refunded"')
    assert refused.code == 2
    assert "tags: paid -> refunded  [needs --yes" in refused.out
    site.expect_applied('[groups.$.topics.$]\ntags = "paid"')
    assert site.tally.admin.describe_group(site.name).group.held_topics == (site.name,)


def test_a_tenants_administrator_applies_all_but_quotas(site):
    tenant = f"""
        [tenants.$]
        max-topics = 9
        [users."$/admin"]
        keys = ["{site.make_key("tenant.key")}"]
        grants = [{{ role = "admin", tenant = "$" }}]
    """
    shop = f"""
        [topics."$/orders"]
        [groups."$/billing"]
        topics = ["$/orders"]
        [users."$/billing"]
        keys = ["{site.make_key("billing.key")}"]
        grants = [{{ role = "consumer", topic = "$/orders", group = "$/billing" }}]
    """
    site.expect_applied(tenant)
    refused = site.apply(tenant, shop + "max-rate = 5", key="tenant.key")
    assert refused.code == 4
    assert f"{site.name}/billing" not in site.tally.admin.list_groups()

    assert site.apply(tenant, shop, key="tenant.key").code == 0
    site.expect_no_audit_record(tenant, shop, key="tenant.key")


def test_settings_that_no_file_names_and_other_objects_stay(site):
    admin = site.tally.admin
    admin.create_topic(site.name, queues=8, order="key", retention="1d")
    admin.update_topic(site.name, paused=True)
    admin.create_topic(f"{site.name}-other")
    plan = site.apply('[topics.$]\nqueues = 4\nspread = true\nclass = "normal"', flags="--dry-run")
    assert plan.code == 0
    assert f"? topic {site.name}-other is in no file" in plan.out


@pytest.mark.parametrize(
    ("change", "risk"),
    [
        ('[topics.$]\nretention = "1d"', "deletes messages"),
        ('[topics.$]\nretention-bytes = "1GB"', "deletes messages"),
        ('[topics.$]\ndedup-window = "1m"', "stored twice"),
        ('[groups.$.topics.$]\ntags = "paid"', "which messages"),
        ('[groups.$]\nexpire-after = "1d"', "deletes the group"),
        ("[groups.$]\ntopics = []", "gives up 1 unread message"),
        ("[users.$]\ngrants = []", "revokes access"),
    ],
)
@pytest.mark.sample(2, rest="long")
def test_a_change_that_can_lose_something_needs_yes(site, change, risk):
    base = '[topics.$]\n[groups.$]\ntopics = ["$"]\n[users.$]\ngrants = [{role = "producer", topic = "$"}]'
    site.expect_applied(base)
    site.tally.publish(site.name, b"unread")
    refused = site.apply(base, change + "\n[topics.$-new]")
    assert refused.code == 2
    assert re.search(rf"\[needs --yes: .*{risk}", refused.out)
    assert f"{site.name}-new" not in [each.name for each in site.tally.admin.list_topics()]
    site.expect_applied(base, change, flags="--yes")


def test_all_refusals_are_shown_before_any_change(site):
    site.expect_applied('[topics.$]\norder = "key"\n[topics.$-keyed]\norder = "key"\nqueues = 2')
    wrong = """
        [topics.$]
        order = "none"
        [topics.$-keyed]
        queues = 3
        [topics.$-beside]
        beside = "nowhere"
        [groups.$]
        backoff-min = "2m"
        backoff-max = "1m"
        [users.$]
        keys = ["TMQAAAAAAAAAAAAAAAA"]
    """
    refused = site.apply(wrong, flags="--yes -o json")
    assert refused.code == 4
    assert len(refused.data["refusals"]) == 5, refused.data["refusals"]
    assert site.name not in site.tally.admin.list_groups()


def test_a_key_is_rotated_in_two_commits_or_replaced_in_one(site):
    def user_with(*keys: str) -> str:
        return f'[topics.$]\n[users.$]\nkeys = {list(keys)}\ngrants = [{{role = "producer", topic = "$"}}]'

    def publish_with(file: str) -> None:
        with Tally(site.cluster.url, credential_file=site.folder / file, timeout_s=60) as tally:
            tally.publish(site.name, b"1")

    first, second, third, fourth = (site.make_key(f"{number}.key") for number in range(1, 5))
    site.expect_applied(user_with(first))
    site.expect_applied(user_with(first, second))
    publish_with("1.key")
    site.expect_applied(user_with(second), flags="--yes")
    publish_with("2.key")
    with pytest.raises(Unauthenticated):
        publish_with("1.key")
    site.expect_applied(user_with(third, fourth), flags="--yes")
    publish_with("4.key")


def test_make_key_keeps_a_file_that_exists(bare_cli, tmp_path):
    file = tmp_path / "a.key"
    first = bare_cli("user", "make-key", str(file))
    secret = file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600
    assert secret.strip().partition(":")[2] not in first.out + first.err
    assert bare_cli("user", "make-key", str(file)).out == first.out
    assert file.read_text() == secret
    file.write_text("notes")
    assert bare_cli("user", "make-key", str(file)).code == 2
    assert file.read_text() == "notes"


def test_no_plan_locks_out_the_caller_or_the_last_administrator(site, root_key):
    key_id = root_key.partition(":")[0]
    administers = 'grants = [{role = "admin", all = true}]'
    other_key = f'[users.root]\nkeys = ["{site.make_key("new.key")}"]\n{administers}'
    assert "which the plan revokes" in site.apply(other_key, flags="--yes").out
    demoted = site.apply(f'[users.root]\nkeys = ["{key_id}"]', flags="--yes")
    assert demoted.code == 4
    assert "would lose administer on cluster" in demoted.out

    site.expect_applied(f'[users.$]\nkeys = ["{site.make_key("ci.key")}"]\nexpires-after = "9d"\n{administers}')
    last = site.apply("[users.root]", flags="--yes", key="ci.key")
    assert last.code == 4
    assert "no administrator would be left" in last.out


def test_a_viewer_may_compare_topics_but_not_users(site):
    key = AccessKey.generate()
    site.tally.admin.create_user(site.name, key)
    site.tally.admin.add_grants(site.name, Grant.of_role("viewer", "cluster"))
    (site.folder / "viewer.key").write_text(key.credential)
    assert site.apply("[topics.$]", flags="--dry-run", key="viewer.key").code == 8
    assert site.apply("[users.somebody]", flags="--dry-run", key="viewer.key").code == 6
    assert "needs `administer`" in site.run("acl", "list", key="viewer.key").err


def test_misspelt_names_and_a_consumers_override_are_reported(site):
    text = """
        [topics.$-orders]
        [groups.$]
        attempts = 50
        topics = ["$-orders", "$-odrers"]
        [users.$]
        grants = [{role = "producer", topic = ["$-or*", "$-order"], producer-group = "$x"}]
        [users.$-quota]
        max-rate = 5
    """
    site.tally.admin.create_group(site.name, topic=f"{site.name}-orders", retry=Retry(3))
    warnings = site.apply(text, flags="--dry-run -o json").data["warnings"]
    wanted = ("-odrers, which nothing", "attempts is 3, not 50", "producer group", "-order, which nothing", "quotas")
    assert len(warnings) == len(wanted), warnings
    assert all(part in warning for part, warning in zip(wanted, warnings, strict=True)), warnings


def test_a_repeat_finishes_the_work_after_a_failed_step(site):
    text = '[tenants.$]\nmax-topics = {}\n[topics."$/a"]\n[topics."$/b"]\n[groups."$/g"]\ntopics = ["$/b"]'
    stopped = site.apply(text.format(1), flags="-o json")
    assert stopped.code == 7
    assert [step["done"] for step in stopped.data["steps"]] == [True, True, True, True, False]
    assert "4 of 5 steps are done" in stopped.error["message"]
    site.expect_applied(text.format(2))


def test_a_misspelled_override_gets_a_warning_until_its_object_exists(site):
    texts = ("[topics.$-orders]\n[groups.$-billing]", "[topics.$-order]\n[topics.$-orders]\n[groups.$-biling]")
    later = site.folder / "1.toml"
    assert site.apply(*texts, flags="-o json").data["warnings"] == [
        f"{later} declares a new topic {site.name}-order. Is it meant to override {site.name}-orders?",
        f"{later} declares a new group {site.name}-biling. Is it meant to override {site.name}-billing?",
    ]
    assert site.apply(*texts, flags="-o json").data["warnings"] == []


LOSING_SETTINGS = [
    pytest.param('[groups."$.g"]\nexpire-after = "1d2h3m"', id="expire-after"),
    pytest.param('[topics.$]\nretention-bytes = "1GB"', id="retention-bytes"),
]
BEFORE_THE_COMMIT = '[topics.$]\n[groups."$.g"]\ntopics = ["$"]'


@pytest.mark.parametrize("commit", LOSING_SETTINGS)
@pytest.mark.sample(1, rest="long")
def test_a_reverted_setting_is_a_warning_whose_two_cures_work(site, commit):
    site.expect_applied(BEFORE_THE_COMMIT, commit)
    reverted = site.expect_applied(BEFORE_THE_COMMIT)
    assert "matches" not in reverted.err
    assert "1 warning" in reverted.err
    (warning,) = site.warnings(BEFORE_THE_COMMIT)
    assert f"Warning: {warning}" in reverted.out

    line, command, table = re.search(r"keeps (.*), which no file.*`tallymq (.*)`.* to (\[\S+\])", warning).groups()
    named = site.apply(BEFORE_THE_COMMIT, f"{table}\n{line}", flags="--dry-run -o json")
    assert named.data["steps"] == []
    assert named.data["warnings"] == []

    assert site.run(*shlex.split(command)).code == 0
    assert site.warnings(BEFORE_THE_COMMIT) == []


def test_a_revert_of_a_whole_table_is_a_warning_on_the_files_topics_and_a_note_elsewhere(site):
    site.expect_applied('[topics.$]\nretention-bytes = "1GiB"\n[groups.$.topics.$]\ntags = "paid"')
    size, tags = site.warnings("[topics.$]")
    assert 'retention-bytes = "1.0 GiB"' in size
    assert 'tags = "paid"' in tags

    unrelated = site.apply("", flags="-o json")
    assert unrelated.data["warnings"] == []
    assert [each["notes"] for each in unrelated.data["unnamed"] if each["name"] == site.name] == [[size], [tags]]
    assert "matches" not in unrelated.err
    assert f"? group {site.name} is in no file, and stays\n    {tags}\n" in site.apply("").out


def test_a_filter_gets_no_warning_on_a_topic_that_the_group_leaves(site):
    site.expect_applied('[topics.$]\n[groups.$.topics.$]\ntags = "paid"')
    assert site.warnings("[topics.$]\n[groups.$]\ntopics = []") == []


@pytest.mark.parametrize("reverted", ['topics = ["$"]', "", 'topics.$.where = "n > 1"'], ids=["list", "none", "half"])
@pytest.mark.sample(1, rest="long")
def test_a_reverted_filter_is_removed_with_yes(site, reverted):
    site.expect_applied('[topics.$]\n[groups.$.topics.$]\ntags = "paid"\nwhere = "n > 1"')
    text = f"[topics.$]\n[groups.$]\n{reverted}"
    refused = site.apply(text)
    assert refused.code == 2
    assert "changes which messages the group gets" in refused.out
    assert "Warning" not in site.expect_applied(text, flags="--yes").out
    options = site.tally.admin.describe_group(site.name).group.topic_options.values()
    assert [(each.tags, each.where) for each in options] == [("", "n > 1")] * ("where" in reverted)


def test_a_filter_of_a_running_consumer_stays_and_can_be_taken_over(site):
    site.expect_applied("[topics.$]")
    site.tally.consumer(site.name, group=site.name, tags="paid")(lambda message: None)
    site.tally.start()
    assert "Warning" not in site.expect_applied('[topics.$]\n[groups.$]\ntopics = ["$"]').out
    assert site.tally.admin.describe_group(site.name).group.filter_setters == {site.name: "consumer"}
    site.expect_applied('[topics.$]\n[groups.$.topics.$]\ntags = "paid"')
    assert site.tally.admin.describe_group(site.name).group.filter_setters == {site.name: "operator"}


def test_a_new_group_on_the_topic_of_an_unnamed_one_is_a_warning_until_it_starts(site):
    renamed = '[topics.$]\n[groups.$-invoicing]\ntopics = ["$"]'
    site.expect_applied('[topics.$]\n[groups.$-billing]\ntopics = ["$"]\n[groups.$-other]\ntopics = ["$-other"]')
    (warning,) = site.warnings(renamed)
    assert f"{site.name}-invoicing takes {site.name}, like {site.name}-billing, which no file names" in warning
    assert site.warnings(renamed, "[groups.$-billing]") == []

    site.expect_applied(renamed)
    assert site.warnings(renamed) == [warning]

    site.tally.consumer(site.name, group=f"{site.name}-invoicing")(lambda message: None)
    site.tally.start()
    wait_for("the end of the warning", lambda: not site.warnings(renamed))


BEFORE_SPLIT = '[topics.$]\n[groups.$-stock]\ntopics = ["$"]'
AFTER_SPLIT = "[topics.$]\n[groups.$-stock]\ntopics = []\n[groups.$-reports.topics.$]\n"


@pytest.mark.parametrize(
    ("start", "lag"), [('start-like = "$-stock"', 1), ('start-at = "earliest"', 3), ('start-at = "latest"', 0)]
)
def test_a_topic_moves_to_a_new_group_only_if_the_file_says_where_that_starts(site, start, lag):
    admin = site.tally.admin
    site.expect_applied(BEFORE_SPLIT)
    for _ in range(2):
        site.tally.publish(site.name, "passed")
    admin.reset_group(f"{site.name}-stock", site.name, to="latest")
    site.tally.publish(site.name, "unread")

    refused = site.apply(AFTER_SPLIT, flags="--yes")
    assert (refused.code, f'start-like = "{site.name}-stock"' in refused.out) == (4, True)
    assert f"{site.name}-reports" not in admin.list_groups()

    site.expect_applied(AFTER_SPLIT + start, flags="--yes")
    assert admin.describe_group(f"{site.name}-reports").lag == lag
    assert admin.describe_group(f"{site.name}-stock").topics == ()


@pytest.mark.parametrize(("line", "tags"), [('tags = "paid"', "paid"), ('tags = "*"', None)])
def test_a_start_like_a_group_with_a_filter_needs_a_filter_or_a_star_in_the_file(site, line, tags):
    admin = site.tally.admin
    site.expect_applied('[topics.$]\n[groups.$-stock.topics.$]\ntags = "paid"')
    admin.reset_group(f"{site.name}-stock", site.name, to="latest")
    moved = AFTER_SPLIT + 'start-like = "$-stock"\n'

    refused = site.apply(moved, flags="--yes")
    assert (refused.code, 'tags = "*"' in refused.out) == (4, True)
    assert f"{site.name}-reports" not in admin.list_groups()

    site.expect_applied(moved + line, flags="--yes")
    options = admin.describe_group(f"{site.name}-reports").group.topic_options.get(site.name)
    assert (options and options.tags) == tags


def test_a_start_like_a_misspelt_group_is_refused_but_not_one_like_a_group_that_never_read(site):
    site.expect_applied(BEFORE_SPLIT)
    assert site.apply(AFTER_SPLIT + 'start-like = "$-stok"', flags="--yes").code == 4
    assert "has no position" in site.expect_applied(AFTER_SPLIT + 'start-like = "$-stock"', flags="--yes").out


@pytest.mark.parametrize(
    "start",
    ['start-at = "2h ago"', 'start-like = "$-reports"', "start-like = []", 'start-at = "latest"\nstart-like = "a"'],
)
def test_a_wrong_start_is_a_usage_error(site, start):
    assert site.apply(AFTER_SPLIT + start).code == 2


def test_a_tenants_administrator_is_warned_of_a_rename_whose_old_group_a_consumer_created(site):
    admin = f'keys = ["{site.make_key("tenant.key")}"]\ngrants = [{{ role = "admin", tenant = "$" }}]'
    site.expect_applied(f'[tenants.$]\n[topics."$/orders"]\n[users."$/admin"]\n{admin}')
    site.tally.consumer(f"{site.name}/orders", group=f"{site.name}/billing", start_at="latest")(lambda message: None)
    site.tally.start()
    (warning,) = site.warnings('[groups."$/invoicing"]\ntopics = ["$/orders"]', key="tenant.key")
    assert f"like {site.name}/billing" in warning


def test_the_group_of_a_shared_mqtt_subscription_gets_no_warning(site):
    group = f"{site.name}.0123456789abcdef"
    site.expect_applied(f'[topics.$]\n[groups."{group}"]\nexpire-after = "1d"\ntopics = ["$"]')
    assert site.warnings("[topics.$]") == []


def test_slips_are_warnings_in_every_plan_and_need_no_yes(site):
    site.expect_applied('[tenants.$]\n[topics."$/a"]\n[topics."$/b"]')
    text = """
        [tenants.$]
        max-topics = 1
        [topics.$]
        retention-bytes = 10
        [groups.$.topics.$]
        tags = "paid, refunded"
        [users."$/u"]
        grants = [{ role = "viewer", tenant = "$" }]
        max-topics = 1
    """
    first = site.warnings(text)
    assert [each.split()[0] for each in first] == ["Topic", "Tenant", "Group", "User"]
    assert "4 warnings" in site.expect_applied(text).err
    assert site.warnings(text) == first


def test_the_list_of_groups_tells_what_a_call_for_each_would(site, monkeypatch):
    text = """
    [topics.$]
    [topics.$-b]
    [groups.$]
    attempts = 7
    [groups.$.topics.$]
    attempts = 3
    [groups.$.topics.$-b]
    tags = "paid"
    [groups.$-new]
    topics = ["$"]
    """
    site.expect_applied(text)
    site.tally.publish(site.name, b"1")
    for group in (site.name, f"{site.name}-other"):
        site.run("message", "consume", site.name, "--group", group, "--count", "1")
    site.run("group", "update", f"{site.name}-other", "--topic", site.name, "--tags", "paid")
    asked = []
    monkeypatch.setattr("tallymq.cli.admin.path_of", lambda request: asked.append(request) or path_of(request))

    plan = site.apply(text, flags="--dry-run -o json").data
    assert plan["steps"] == []
    assert len(plan["warnings"]) == 2
    assert not any(isinstance(request, pb.GetGroupRequest) for request in asked)

    run = Run()
    run.settings = {"server": site.cluster.addresses.split(","), "credential_file": str(site.folder / "root.key")}
    with closing(run):
        listed = {name: each for name, each in run.reader.outline_groups().items() if name.startswith(site.name)}
        assert listed == {name: run.reader.outline_group(name) for name in listed}
    assert [each.started for each in listed.values()] == [{site.name}, set(), {site.name}]


def test_progress_goes_to_stderr_in_few_lines(site, monkeypatch):
    monkeypatch.setattr(progress, "FIRST_LINE_S", 0)
    monkeypatch.setattr(progress, "NEXT_LINE_S", 3_600)
    applied = site.apply("[topics.$-a]\n[topics.$-b]\n[topics.$-c]", flags="-o json")
    assert len(applied.data["steps"]) == 3
    assert re.findall("Applying.*", applied.err) == ["Applying the steps: 0 of 3 done."]


def test_another_cluster_is_left_alone(site):
    refused = site.apply('cluster = "staging"\n[topics.$]')
    assert refused.code == 4
    assert "Check --context or --server" in refused.err
    assert site.apply("[topics.$]", flags="--cluster staging").code == 2
    assert site.name not in [each.name for each in site.tally.admin.list_topics()]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("[topics.a]", "No file names the cluster"),
        ("[topic.a]", "a.toml: the key 'topic' is unknown; the nearest is 'topics'"),
        (
            "[topics.a]\nretension = '1d'",
            "a.toml: topics.a: the key 'retension' is unknown; the nearest is 'retention'",
        ),
        ("[topics.a.v1]", "needs quotes"),
        ("[topics.a]\npaused = true", "'paused' is unknown"),
        ("[topics.a]\nqueues = 0", "queues: 0 is not in the range"),
        ("[topics.a]\nretention = 'soon'", "retention: 'soon' is not a duration"),
        ("[topics.a]\nretention = 30d", "needs quotes"),
        ("[topics.a]\npriority = 'no'", "true or false"),
        ("[[topics]]\nname = 'a'", "topics must be a table"),
        ("[topics.'a b']", "not a legal name"),
        ("[groups.g.topics.a]\nwhere = 'amount >'", "groups.g: topics.a: "),
        (f"[users.u]\nkeys = ['TMQAAAAAAAAAAAAAAAA:{HASH}']", "replace that key"),
        ("[users.u]\nmax-topics = 5", "only a tenant's user"),
        ("[users.u]\ngrants = [{role = 'producer'}]", "Say on what"),
        ("[users.u]\ngrants = [{permission = 'decide', topic = 'a'}]", "no permission decide on a topic"),
    ],
)
def test_a_wrong_file_is_refused_before_any_server_is_asked(text, cause, bare_cli, tmp_path):
    (tmp_path / "a.toml").write_text(text)
    refused = bare_cli("apply", str(tmp_path / "a.toml"))
    assert refused.code == 2
    assert cause in refused.err
    assert HASH not in refused.err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_is_read_as_people_save_it(tmp_path, encoding):
    (tmp_path / "clean").write_text('cluster = "a"\n[topics.t]\nretention-bytes = "1GiB"\norder = "key"\n')
    saved = 'cluster = "a"\r\n[topics.t]\r\nRetention_Bytes = "1024 mib"\r\norder = "key"'
    (tmp_path / "saved").write_bytes(saved.encode(encoding))
    assert files.read([tmp_path / "saved"]) == files.read([tmp_path / "clean"])


def test_topic_create_advises_an_update_for_more_queues(site):
    site.tally.admin.create_topic(site.name, queues=2)
    refused = site.run("topic", "create", site.name, "--queues", "4")
    assert f"`tallymq topic update {site.name} --queues 4`" in refused.err
