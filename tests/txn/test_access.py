"""Users, keys and grants in the state machine."""

import pytest

from tallymq.txn.metadata import access
from tallymq.txn.model import commands as c
from tallymq.txn.model.access import ADMINISTRATOR, AccessKey, AuthMode, Grant
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.model.versions import machine_version
from tests.support.view import Shard

A, B, C = (AccessKey(name, name.encode() * 32) for name in "abc")
PUBLISH = Grant("publish", "topic", "t")


def users(shard):
    return access.users(reading(shard.view))


def test_a_user_has_two_keys_at_most_and_a_repeat_changes_nothing():
    shard = Shard()
    for command in (c.CreateUser("ann", A), c.AddKey("ann", B)):
        assert shard.do(command) == Done()
        before = shard.view.items()
        assert (shard.do(command), shard.view.items()) == (Done(), before)
    assert shard.do(c.AddKey("ann", C)) is Rejection.TOO_MANY_KEYS
    assert shard.do(c.CreateUser("ann", C)) is Rejection.USER_EXISTS
    assert shard.do(c.CreateUser("bob", A)) is Rejection.KEY_EXISTS
    assert shard.do(c.AddKey("bob", C)) is Rejection.UNKNOWN_USER
    assert shard.do(c.DeleteKey("ann", "c")) is Rejection.UNKNOWN_KEY
    assert shard.view.items() == before
    shard.do(c.DeleteKey("ann", "a"))
    shard.do(c.AddKey("ann", C))
    assert [key.id for key in users(shard)["ann"].keys] == ["b", "c"]


def test_a_user_that_is_created_again_has_no_grants():
    shard = Shard()
    shard.do(c.ChangeGrants("ann", (PUBLISH,)))
    shard.do(c.CreateUser("ann", A))
    assert users(shard)["ann"].grants == (PUBLISH,)
    shard.do(c.DeleteUser("ann"))
    assert [key for key, _ in shard.view.items()] == [b"a"]
    shard.do(c.CreateUser("ann", B))
    assert users(shard)["ann"].grants == ()
    assert shard.do(c.ChangeGrants("ann", remove=(PUBLISH,))) is Rejection.UNKNOWN_GRANT


@pytest.mark.parametrize(
    "command", [c.DeleteUser("ann"), c.DeleteKey("ann", "a"), c.ChangeGrants("ann", remove=(ADMINISTRATOR,))]
)
def test_one_administrator_with_a_key_always_remains(command):
    shard = Shard()
    assert shard.do(c.SetAuthMode(AuthMode.ENFORCING)) is Rejection.LAST_ADMINISTRATOR
    shard.do(c.SetAuthMode(AuthMode.ENFORCING, "ann", A))
    # Neither a name without a key nor a tenant's user can take over.
    shard.do(c.CreateUser("acme/eve", C))
    for name in ("bob", "acme/eve"):
        shard.do(c.ChangeGrants(name, (ADMINISTRATOR,)))
    assert shard.do(command) is Rejection.LAST_ADMINISTRATOR
    shard.do(c.CreateUser("bob", B))
    assert shard.do(command) == Done()


def test_limits_hold_but_do_not_prevent_a_recovery(monkeypatch):
    monkeypatch.setattr(access, "USERS_MAX", 1)
    shard = Shard()
    grants = tuple(Grant("publish", "topic", str(number)) for number in range(access.GRANTS_MAX))
    shard.do(c.ChangeGrants("ann", grants))
    assert shard.do(c.ChangeGrants("ann", (PUBLISH,))) is Rejection.TOO_MANY_GRANTS
    assert shard.do(c.SetAuthMode(AuthMode.ENFORCING, "bob", A)) is Rejection.TOO_MANY_USERS
    assert access.state(reading(shard.view)).mode == AuthMode.OFF
    for key in (A, B, B):
        assert shard.do(c.RecoverAdministrator("bob", key)) == Done()
    assert ([key.id for key in users(shard)["bob"].keys], users(shard)["bob"].grants) == (["b"], (ADMINISTRATOR,))


def test_a_decision_for_any_principal_stays_within_its_group():
    shard = Shard()
    shard.do(c.EnsureQueue("t", 1, 0, 1, 0, 0))
    shard.do(c.Prepare(Identity(1, 1, shard.now_ms), "g", "ann", (Batch("t", 0, 1, 1, 0, 9, 0),), 6000))
    decisions = (c.Decision(2, 0, 1, 1, 1, 0),)
    owners = [("g", "bob"), ("other", c.ANY_PRINCIPAL), ("g", c.ANY_PRINCIPAL)]
    decide = [c.Decide(*owner, "call", decisions) for owner in owners]
    assert [shard.do(each).outcomes[0].refusal for each in decide] == [*[Rejection.FOREIGN_HANDLE] * 2, None]
    assert [machine_version([each]) for each in decide] == [1, 11, 11]
