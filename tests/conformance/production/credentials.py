"""The scenarios for grants, access keys and certificates."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from tests.conformance.production.secure import secured
from tests.conformance.production.steps import LEASE_MS, expect_committed, wait_ready
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario

REVOCATION_S = 5
"""A deleted key ends its streams within this time."""


@scenario("credential-rotation", is_slow=True)
def a_key_is_rotated_with_no_failed_call(rig: Rig) -> None:
    numbers = itertools.count()

    def forward(handler: Transaction) -> None:
        expect(f"the attempt of {handler.label}", handler.attempt, 1)
        rig.forward(handler)

    def work() -> None:
        expect_committed(rig.transfer(f"sent-{next(numbers)}"))
        rig.broker.send(f"received-{next(numbers)}")
        while handler := rig.program.take_handler():
            forward(handler)

    with secured(rig) as account, ThreadPoolExecutor(1) as operator:
        rig.start(lease_ms=LEASE_MS, **account.settings())
        work()
        running = rig.deliver("running")
        rotation = operator.submit(account.rotate_key)
        while not rotation.done():
            work()
        rotation.result()
        revoked_s = time.monotonic() + REVOCATION_S
        forward(running)
        rig.wait_for("the old key's streams to end", lambda: work() or time.monotonic() > revoked_s)
        work()
        rig.drain(forward)
        rig.expect_agreement()
        expect("the number of rows", len(rig.database.effects()), next(numbers) + 1)


@scenario("tls-certificate-renewal", is_slow=True)
def a_renewed_certificate_is_used_for_the_next_connection(rig: Rig) -> None:
    """The two certificates have different names, so the grants show which one the client presents."""
    with secured(rig) as account:
        admin = rig.broker.admin
        for name in ("first", "second"):
            admin.add_grants(name, account.grants)
        account.renew_certificate("first")
        rig.start(lease_ms=LEASE_MS, **account.settings(with_key=False))
        expect_committed(rig.transfer("before"))
        # A consumer that has never had a message may take a lost grant for a failed start.
        rig.forward(rig.deliver("early"))
        rig.drain(rig.forward)
        account.renew_certificate("second")
        expect_committed(rig.transfer("meanwhile"))
        rig.expect_agreement()

        admin.remove_grants("first", account.grants)
        for node in account.secure.cluster.nodes:
            node.kill()
        account.secure.cluster.start()
        expect_committed(rig.transfer("after"))
        rig.broker.send("received")
        rig.drain()
        rig.expect_handled("before", "early", "meanwhile", "after", "received")


@scenario("least-privilege-the-permissions-that-a-service-needs", is_slow=True)
def every_option_works_with_the_least_grants(rig: Rig) -> None:
    with secured(rig) as account:
        broker = rig.broker
        settings = account.settings()
        if "retry_policy" in rig.program.lacks:
            broker.allow_attempts(2)
        else:
            settings["max_attempts"] = 2
        rig.start(every_option=True, topics=[broker.incoming, broker.outgoing], **settings)
        expect_committed(rig.transfer("sent"))
        rig.forward(rig.deliver("received"))
        rig.deliver("failing").send("throw")
        rig.program.handler(label="failing", attempt=2).send("throw")
        rig.drain()
        rig.expect_handled("sent", "received", dead=("failing",))
        rig.expect_agreement()
        wait_ready(rig)
