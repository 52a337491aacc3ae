"""The warnings about values that skip or stop everything."""

import shlex
from dataclasses import replace

import pytest

from tallymq._shared.slips import futile_grant, slips_of
from tallymq.admin import Quotas
from tallymq.service.core.access.policy import Action, Policy, Resource
from tallymq.txn.model.access import Grant, UserState

UNUSED = Quotas(messages_per_second=0, bytes_per_second=0, stored_bytes=0, topics=0, connections=0, in_doubt=0)


@pytest.mark.parametrize("tags", ["a,b", "a; b", "a && b", "a OR b", "a or b", "c || a\uff0cb", "'a' || 'b'", "a.*"])
def test_a_tag_that_no_message_is_likely_to_have_is_a_slip(tags):
    assert len(slips_of("Group g", {"tags": tags})) == 1


@pytest.mark.parametrize("tags", [None, "", "*", " * ", "a || b", "a ||\n b", "order paid", "R&D", "a/b:c", "or"])
def test_ordinary_tags_are_no_slip(tags):
    assert slips_of("Group g", {"tags": tags}) == []


@pytest.mark.parametrize(("size_bytes", "count"), [(0, 0), (1, 1), (1_023, 1), (1_024, 0)])
def test_a_size_below_one_kibibyte_is_a_slip(size_bytes, count):
    assert len(slips_of("Topic t", {"retention_bytes": size_bytes})) == count


@pytest.mark.parametrize(
    ("quota", "highest_usage"),
    [
        *((each, 2_000) for each in ("stored_bytes", "topics", "groups", "connections", "in_doubt")),
        *((each, 20_000) for each in ("messages_per_second", "bytes_per_second")),
    ],
)
def test_a_quota_below_the_usage_is_a_slip(quota, highest_usage):
    above = replace(UNUSED, **{quota: highest_usage + 1})
    assert len(slips_of("Tenant t", {quota: 2_000}, above)) == 1
    assert slips_of("Tenant t", {quota: 2_000}, replace(UNUSED, **{quota: highest_usage})) == []
    assert slips_of("Tenant t", {quota: 0}, above) == []


def test_a_grant_is_futile_exactly_if_the_policy_ignores_it():
    probes = ("acme", "acme/x", "acme/xy", "acmes/x", "other", "other/x", "x")
    for principal in ("ann", "acme/ann", "jwt:acme/ann", "jwt:https://issuer/ann"):
        for kind, patterns in (("topic", (*probes, "*", "ac*", "acme/*", "acme/x*", "o*")), ("tenant", ("acme", "x"))):
            for pattern in patterns:
                policy = Policy(users={principal: UserState(grants=(Grant("describe", kind, pattern),))})
                works = any(policy.allows(principal, Action.DESCRIBE, Resource(kind, each)) for each in probes)
                assert bool(futile_grant(principal, kind, pattern)) != works, (principal, kind, pattern)


def test_the_commands_warn_and_still_succeed(node):
    for topic in ("acme/a", "acme/b"):
        assert node("topic", "create", topic).code == 0
    assert node("message", "publish", "acme/a", "--tag", "a,b", "hello").code == 0
    for command, warning in (
        ("message consume acme/a --group g --tags a,b --count 1", "Group g on acme/a: the filter takes `a,b`"),
        ("group create h --topic acme/a --tags a,b", "Group h on acme/a: the filter takes `a,b`"),
        ("group update h --topic acme/a --tags a;b", "Group h on acme/a: the filter takes `a;b`"),
        ("topic create t --retention-bytes 10", "Topic t: retention-bytes is 10 bytes"),
        ("topic update t --retention-bytes 5 --dry-run", "Topic t: retention-bytes is 5 bytes"),
        ("tenant create acme --max-topics 1", "Tenant acme: max-topics is 1, below the 2 in use"),
        ("tenant update acme --max-stored 50", "Tenant acme: max-stored is 50 bytes"),
        ("user quota acme/u --max-topics 1", "User acme/u: max-topics is 1, below the 2 in use"),
        ("acl grant acme/u --permission publish --topic t", "acme/u belongs to the tenant acme"),
        ("user defaults --max-byte-rate 10", "Each new user: max-byte-rate is 10 bytes"),
    ):
        done = node(*shlex.split(command))
        assert done.code == 0, done.err
        assert f"Warning: {warning}" in done.err
        assert done.data


def test_the_sink_warns_before_it_opens_its_database(bare_cli, tmp_path):
    url = f"sqlite:///{tmp_path}/missing/books.db"
    assert "takes `a,b`" in bare_cli("sink", "orders", url, "--group", "g", "--into", "t", "--tags", "a,b").err
