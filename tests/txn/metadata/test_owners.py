"""What a deleted, suspended or new user has in the state machine."""

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from tallymq.txn.metadata import access, deletions, mirror, owners, tenant, webhook
from tallymq.txn.model import commands as c
from tallymq.txn.model.access import ADMINISTRATOR, AccessKey, AuthMode, Grant, UserState
from tallymq.txn.model.draft import decode, reading
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import Quotas
from tallymq.txn.model.webhook import NO_SECRET, Webhook
from tallymq.txn.queries.quotas import all_quotas
from tests.support.view import Shard

A, B, C, ROOT = (AccessKey(name, name.encode() * 32) for name in "abcr")
PUBLISH = (Grant("publish", "topic", "t"),)
HOOK = Webhook("g", "t", "url", "ann", 1, 1, 0, NO_SECRET)
MIRROR = Mirror("m", "paris", ("a:1",), ("t",), owner="ann")


def started(version=12):
    shard = Shard()
    shard.apply(c.RaiseVersion(version), c.SetAuthMode(AuthMode.ENFORCING, "root", ROOT))
    shard.do(c.CreateUser("ann", A))
    return shard


def reasons(shard):
    draft = reading(shard.view)
    of_webhooks = ["orphaned" if each.is_orphaned else "" for each in webhook.listed(draft)]
    return of_webhooks + [owners.stop_reason(draft, each) for each in mirror.mirrors(draft)]


def user(shard, name="ann"):
    return access.users(reading(shard.view))[name]


def test_a_user_that_is_created_again_inherits_no_id_quota_webhook_or_mirror():
    shard = started()
    first_id = user(shard).id
    shard.apply(
        c.CreateWebhook(HOOK), c.PutMirror(MIRROR), c.PutQuotas("ann", Quotas(5), ("messages_per_second",), False)
    )
    shard.do(c.CreateWebhook(replace(HOOK, name="other", owner="root")))
    shard.apply(c.DeleteUser("ann"), c.CreateUser("ann", A))
    assert (user(shard).id > first_id > 0, all_quotas(shard.view)) == (True, {})
    shard.do(c.UpdateWebhook("g", "", "ann", 2, 0, NO_SECRET, 0))
    assert reasons(shard) == ["orphaned", "", "its owner ann was deleted"]


@pytest.mark.parametrize("adopt", [c.CreateWebhook(HOOK), c.UpdateWebhook("g", "url", "ann", 0, 0, NO_SECRET, 0)])
def test_only_an_existing_user_adopts_an_orphan(adopt):
    shard = started()
    shard.apply(c.CreateWebhook(HOOK), c.PutMirror(MIRROR))
    # These calls were authorized just before the deletion.
    shard.apply(c.DeleteUser("ann"), adopt, c.PutMirror(MIRROR), c.CreateUser("ann", B))
    assert all(reasons(shard))
    shard.apply(adopt, c.PutMirror(MIRROR))
    assert reasons(shard) == ["", ""]


def test_the_rules_of_version_11_hold_until_the_upgrade_which_orphans_the_webhooks_of_deleted_users():
    shard = started(11)
    shard.apply(c.CreateWebhook(HOOK), c.PutQuotas("ann", Quotas(5), ("messages_per_second",), False))
    shard.apply(*[c.CreateWebhook(replace(HOOK, name=f"of-{owner}", owner=owner)) for owner in ("", "root")])
    assert user(shard).id == 0
    shard.do(c.DeleteUser("ann"))
    assert (reasons(shard), list(all_quotas(shard.view))) == (["", "", ""], ["ann"])
    assert deletions.last(reading(shard.view), "", "ann").index == 0
    shard.do(c.RaiseVersion(12))
    shard.do(c.AddKey("root", B))
    assert (reasons(shard), user(shard, "root").id) == (["orphaned", "", ""], 0)


def test_a_user_of_the_second_release_is_active_and_its_keys_never_expire():
    stored = msgpack.encode([[["a", A.digest, 7, b""]], [], 7])
    assert decode(stored, UserState) == UserState((replace(A, created_ms=7),), (), 7, id=0, suspended_ms=0)


def test_a_suspension_stops_a_users_mirrors_and_outlasts_its_grants():
    shard = started()
    shard.apply(c.CreateWebhook(HOOK), c.PutMirror(MIRROR), c.SuspendUser("ann", True))
    assert reasons(shard) == ["", "its owner ann is suspended"]
    before, shard.now_ms = shard.view.items(), shard.now_ms + 1
    assert (shard.do(c.SuspendUser("ann", True)), shard.view.items()) == (Done(), before)
    shard.do(c.SuspendUser("ann", False))
    assert reasons(shard) == ["", ""]
    assert shard.do(c.SuspendUser("jwt:bob", True)) is Rejection.UNKNOWN_USER
    shard.apply(
        c.ChangeGrants("jwt:bob", PUBLISH), c.SuspendUser("jwt:bob", True), c.ChangeGrants("jwt:bob", (), PUBLISH)
    )
    assert user(shard, "jwt:bob").suspended_ms


def test_an_administrator_remains_that_is_not_suspended_and_whose_key_never_expires():
    shard = started()
    shard.apply(c.ChangeGrants("ann", (ADMINISTRATOR,)), c.SuspendUser("ann", True))
    shard.do(c.AddKey("root", replace(B, expires_ms=1 << 50)))
    for command in (c.SuspendUser("root", True), c.DeleteKey("root", ROOT.id)):
        assert shard.do(command) is Rejection.LAST_ADMINISTRATOR
    shard.do(c.RecoverAdministrator("ann", C))
    assert shard.do(c.SuspendUser("root", True)) == Done()


def test_an_expired_key_makes_room_for_a_new_one():
    shard = started()
    shard.do(c.AddKey("ann", replace(B, expires_ms=shard.now_ms + 1)))
    assert shard.do(c.AddKey("ann", C)) is Rejection.TOO_MANY_KEYS
    shard.now_ms += 1
    shard.do(c.AddKey("ann", C))
    assert [key.id for key in user(shard).keys] == ["a", "c"]


def test_new_tenants_and_users_get_a_copy_of_the_default_quotas():
    shard, both = started(), ("topics", "connections")
    shard.apply(
        *[c.PutDefaultQuotas(kind, Quotas(topics=n, connections=n), both) for kind, n in (("tenant", 9), ("user", 2))]
    )
    shard.do(c.PutQuotas("acme/", Quotas(in_doubt=3), ("topics", "in_doubt"), True))
    shard.do(c.PutQuotas("own", Quotas(in_doubt=1), ("in_doubt",), False))
    shard.apply(c.CreateUser("acme/bob", B), c.CreateUser("own", C), c.ChangeGrants("ann", PUBLISH))
    shard.apply(
        c.ChangeGrants("jwt:eve", PUBLISH), c.ChangeGrants("gone", PUBLISH), c.ChangeGrants("gone", (), PUBLISH)
    )
    # A principal that is named like a tenant neither creates nor deletes one.
    shard.apply(c.ChangeGrants("bolt/", PUBLISH), c.ChangeGrants("acme/", PUBLISH), c.DeleteUser("acme/"))
    shard.do(c.PutDefaultQuotas("user", Quotas(), both))
    assert all_quotas(shard.view) == {
        "acme/": Quotas(connections=9, in_doubt=3),
        "acme/bob": Quotas(topics=2, connections=2),
        "jwt:eve": Quotas(connections=2),
        "own": Quotas(in_doubt=1),
    }


def test_no_user_is_created_without_its_default_quotas(monkeypatch):
    monkeypatch.setattr(tenant, "USERS_WITH_QUOTAS_MAX", 0)
    shard = started()
    shard.do(c.PutDefaultQuotas("user", Quotas(1), ("messages_per_second",)))
    before = shard.view.items()
    assert (shard.do(c.CreateUser("bob", B)), shard.view.items()) == (Rejection.TOO_MANY_QUOTAS, before)


def test_a_tenant_displaces_only_its_own_deleted_names_and_none_that_is_in_use(monkeypatch):
    monkeypatch.setattr(deletions, "NAMES_MAX", 2)
    shard, names = started(), ("ann", "acme/reused", "acme/old", "acme/new")
    for name in names:
        shard.apply(c.ChangeGrants(name, PUBLISH), c.DeleteUser(name), c.ChangeGrants("acme/reused", PUBLISH))
    kept = [name for name in names if deletions.last(reading(shard.view), tenant.tenant_subject(name), name).index]
    assert kept == ["ann", "acme/reused", "acme/new"]


def test_the_names_of_its_users_are_forgotten_with_a_tenant(monkeypatch):
    monkeypatch.setattr(deletions, "NAMES_MAX", 2)
    shard, tenants = started(), ("a/", "b/", "c/")
    for each in tenants:
        shard.apply(c.PutQuotas(each, Quotas(), (), True), c.ChangeGrants(f"{each}ann", PUBLISH))
        shard.apply(c.DeleteUser(f"{each}ann"), c.DeleteTenant(each))
    assert [each for each in tenants if deletions.last(reading(shard.view), each, f"{each}ann").index] == ["b/", "c/"]
