"""The scenarios for credentials that stop working while the service runs."""

import re
import time
from collections.abc import Callable

from tests.conformance.production.secure import Account, secured
from tests.conformance.production.steps import TIMEOUT_MS, expect_committed
from tests.conformance.rig import Rig, scenario
from tests.service.core.identity.support import Issuer

EXPIRED = "has expired"
UNKNOWN_KEY = "unauthenticated|credential|access key"
DENIED = "permission|grant"


def start(rig: Rig, account: Account, *, with_key: bool = True) -> None:
    rig.start(topic="", **account.settings(with_key=with_key) | {"timeout_ms": TIMEOUT_MS})
    expect_committed(rig.transfer("before"))


def expect_rejections(rig: Rig, cause: str, mend: Callable[[], object]) -> None:
    """Send until a call fails. Later calls must fail with the same cause, until `mend` has taken effect."""

    def send(label: str) -> str:
        return rig.program.call("send", topic=rig.broker.outgoing, key=label, label=label).error()

    rig.wait_for("a rejection", lambda: send("early"))
    sender = rig.transfer("rejected")
    for error in (sender.error(), send("rejected"), rig.transfer("rejected").error()):
        assert re.search(cause, error, re.IGNORECASE), f"the error does not match {cause!r}: {error}"
    # Where the application owns the transaction, its program reports "unknown".
    assert sender.outcome() != "committed", "a rejected transaction was reported as committed"
    assert "rejected" not in rig.database.effects(), "a rejected transaction has committed"
    mend()
    rig.wait_for("a commit", lambda: rig.transfer("after").outcome() == "committed")


@scenario("expired-or-revoked-credentials", is_slow=True)
def an_expired_key_a_deleted_key_and_a_revoked_grant_are_named(rig: Rig) -> None:
    with secured(rig) as account:
        admin = rig.broker.admin
        user = rig.broker.group
        start(rig, account)
        account.rotate_key(expires_after="2s")
        expect_rejections(rig, EXPIRED, mend=account.rotate_key)
        account.delete_key()
        expect_rejections(rig, UNKNOWN_KEY, mend=account.rotate_key)
        admin.remove_grants(user, account.grants)
        expect_rejections(rig, DENIED, mend=lambda: admin.add_grants(user, account.grants))


@scenario("expired-or-revoked-credentials", is_slow=True)
def an_expired_jwt_is_named(rig: Rig) -> None:
    issuer = Issuer()
    keys = rig.program.log.with_suffix(".pem")
    keys.write_text(issuer.pem, "utf-8")
    with secured(rig, Issuer.SETTINGS | {"jwt_keys": keys}) as account:
        rig.broker.admin.add_grants("jwt:billing", account.grants)
        account.write_token(issuer.token())
        start(rig, account)
        account.write_token(issuer.token(exp=int(time.time()) + 3))
        # An open stream may keep the first token, so make the client present the second.
        restart_nodes(account)
        expect_rejections(rig, EXPIRED, mend=lambda: account.write_token(issuer.token()))


@scenario("expired-or-revoked-credentials", is_slow=True)
def an_expired_certificate_is_named(rig: Rig) -> None:
    """A node refuses the handshake, and TLS may give the client no reason."""
    with secured(rig) as account:
        rig.broker.admin.add_grants("client", account.grants)
        start(rig, account, with_key=False)
        account.renew_certificate("client", days=0)
        restart_nodes(account)
        expect_rejections(rig, "certificate.* expired", mend=lambda: account.renew_certificate("client"))


def restart_nodes(account: Account) -> None:
    cluster = account.secure.cluster
    for node in cluster.nodes:
        node.kill()
    cluster.start()
