"""A saga that charges a card at a payment provider: `saga_payment.py memory:// sqlite:///shop.db`.

One client and one database play the shop and its billing service here.
"""

import contextlib
import sqlite3
import sys

from tallymq import Decline, Message, Retry, Saga, Step, Tally

STEPS = [
    Step("payment.begin", group="billing", compensate="payment.refund"),
    Step("payment.charge", group="billing", compensate="payment.refund", timeout="10m"),
]


class Provider:
    """Stands for the provider's API. No rollback of ours undoes what it has done."""

    def __init__(self) -> None:
        self.payments: dict[str, str] = {}

    def charge(self, payment_id: str, card: str) -> bool:
        """Charge a card at most once for an id, and never after its cancellation."""
        state = self.payments.setdefault(payment_id, "charged")
        if card == "slow":
            raise TimeoutError("no answer from the provider")
        return state == "charged"

    def cancel(self, payment_id: str) -> None:
        """Refund a payment if it was charged. It is safe to repeat."""
        self.payments[payment_id] = "cancelled"


def serve_billing(tally: Tally, provider: Provider) -> None:
    @tally.consumer("payment.begin", group="billing")
    def begin(_message: Message, _db: sqlite3.Connection) -> None:
        """Commits only its barrier. From now on, a saga that fails runs `refund`."""

    @tally.consumer("payment.charge", group="billing", retry=Retry(3, "1s"))
    def charge(message: Message, _db: sqlite3.Connection) -> None:
        order = message.json()
        if not provider.charge(order["id"], order["card"]):
            raise Decline("card refused")

    @tally.consumer("payment.refund", group="billing")
    def refund(message: Message, _db: sqlite3.Connection) -> None:
        provider.cancel(message.json()["id"])


def declare_checkout(tally: Tally, steps: list[Step]) -> Saga:
    checkout = tally.saga("checkout", steps)
    checkout.on_done(lambda saga, db: tally.publish(db, "ended", f"{saga.id} was paid"))
    checkout.on_failed(lambda saga, db: tally.publish(db, "ended", f"{saga.id} was cancelled"))
    for topic in ("payment.begin", "payment.charge", "payment.refund", "ended"):
        tally.declare_topic(topic)
    return checkout


def main(url: str, database: str) -> None:
    provider = Provider()
    connection = sqlite3.connect(database.removeprefix("sqlite:///"), timeout=30)
    with contextlib.closing(connection), Tally(url, service="shop", database=database) as tally:
        tally.migrate()
        checkout = declare_checkout(tally, STEPS)
        serve_billing(tally, provider)
        tally.start()
        for order_id, card in (("order-1", "good"), ("order-2", "slow")):
            with tally.transaction(connection) as tx:
                checkout.start(tx, {"id": order_id, "card": card}, id=order_id)
        for message in tally.receive("ended", group="printer", limit=2):
            print(message.text())
            message.ack()
    print("at the provider:", sorted(provider.payments.items()))


if __name__ == "__main__":
    main(*sys.argv[1:])
