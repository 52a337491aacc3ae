"""Tenants and quotas in the state machine."""

import pytest

from tallymq.txn.consumption.group import default_group
from tallymq.txn.metadata import tenant
from tallymq.txn.model.access import ADMINISTRATOR
from tallymq.txn.model.commands import (
    ChangeGrants,
    CreateTopic,
    DeletedGroup,
    DeleteGroup,
    DeleteTenant,
    DropGroup,
    ForgetGroups,
    PutQuotas,
    RaiseVersion,
)
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import Quotas
from tallymq.txn.queries.quotas import all_quotas, group_name_bytes
from tests.support.view import Shard


def put(subject, create=False, **changes):
    return PutQuotas(subject, Quotas(**changes), tuple(changes), create)


@pytest.mark.parametrize(
    ("name", "subject"),
    [("acme/a", "acme/"), ("jwt:acme/a/b", "acme/"), ("acme", ""), ("/a", ""), ("jwt:spiffe://host/a", "")],
)
def test_the_tenant_of_a_name_is_its_prefix(name, subject):
    assert tenant.tenant_subject(name) == subject


def test_a_change_keeps_the_other_quotas_and_a_repeated_creation_keeps_all():
    shard = Shard()
    assert shard.apply(put("acme/", topics=1), put("acme/bob", topics=1)) == (Rejection.UNKNOWN_TENANT,) * 2
    shard.apply(put("acme/", True, topics=1, in_doubt=2), put("acme/", topics=3), put("acme/", True, topics=9))
    assert all_quotas(shard.view) == {"acme/": Quotas(topics=3, in_doubt=2)}


def test_deleting_a_tenant_needs_it_empty_and_takes_only_its_users_quotas():
    shard = Shard()
    shard.apply(put("a/", True), put("ab/", True), CreateTopic("ab/t", (0,), 1, 0))
    shard.apply(*(put(name, connections=1) for name in ("a/x", "jwt:a/x", "ab/x", "a")))
    results = shard.apply(DeleteTenant("ab/"), DeleteTenant("a/"), DeleteTenant("a/"))
    assert results == (Rejection.TENANT_NOT_EMPTY, Done(), Rejection.UNKNOWN_TENANT)
    assert set(all_quotas(shard.view)) == {"a", "ab/", "ab/x"}


def test_group_names_count_from_version_12_and_only_while_their_tenant_exists():
    shard = Shard()
    shard.apply(put("a/", True), default_group("a/old"), RaiseVersion(12))
    shard.apply(*map(default_group, ("a/old", "a/new", "a/new", "b/new", "new")))
    assert [group_name_bytes(shard.view, each) for each in ("a/", "b/", "")] == [64 + len("a/new"), 0, 0]
    shard.apply(DeleteTenant("a/"), put("a/", True))
    assert group_name_bytes(shard.view, "a/") == 0


def test_a_group_name_counts_until_its_tombstone_is_removed():
    shard, names = Shard(), ("a/new", "a/never-counted")
    shard.apply(put("a/", True), default_group(names[1]), RaiseVersion(12), default_group(names[0]))
    for name in names:
        shard.apply(DeleteGroup(name), DropGroup(name, shard.index + 1, 9))
        assert shard.do(ForgetGroups(shard.index, (DeletedGroup(name, shard.index),))) == Done()
        assert group_name_bytes(shard.view, "a/") == 0


def test_the_numbers_of_tenants_and_users_are_limited_and_deletions_free_them(monkeypatch):
    monkeypatch.setattr(tenant, "TENANTS_MAX", 1)
    monkeypatch.setattr(tenant, "OLD_USERS_WITH_QUOTAS_MAX", 1)
    shard = Shard()
    shard.apply(put("a/", True), put("a/x", in_doubt=1))
    assert shard.apply(put("b/", True), put("y", in_doubt=1)) == (Rejection.TOO_MANY_QUOTAS,) * 2
    freeing = DeleteTenant("a/"), put("b/", True), put("y", in_doubt=1), put("y", in_doubt=0), put("z", in_doubt=1)
    assert set(shard.apply(*freeing)) == {Done()}


def test_one_tenant_cannot_use_up_the_clusters_users(monkeypatch):
    monkeypatch.setattr(tenant, "TENANT_USERS_MAX", 2)
    names = ("a/x", "jwt:a/x", "a/y", "ab/x", "a")
    results = Shard().apply(*(ChangeGrants(name, add=(ADMINISTRATOR,)) for name in names))
    assert results == (Done(), Done(), Rejection.TOO_MANY_USERS, Done(), Done())
