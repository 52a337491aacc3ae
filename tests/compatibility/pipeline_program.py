"""A bank that forwards orders and sends payments: `pipeline_program.py FUNCTION [ARGUMENT ...]`.

See `deployment.py` for its environment.
"""

import asyncio
import os
import pkgutil
import sys

from sqlalchemy import Connection, create_engine

import tallymq.cli
from tallymq import Message
from tests.compatibility.application import die_at_commit
from tests.compatibility.workflow_program import client, engine


def bank() -> None:
    """Answer checks, and publish a transfer for each order."""
    with client("bank", inbox=engine()) as tally:

        @tally.consumer("orders", group="bank")
        def forward(message: Message, db: Connection) -> None:
            tally.publish(db, "transfers", message.text(), key="k")

        tally.run()


def pay(body: str, database_url: str) -> None:
    """Prepare a payment, and die at the database's commit. Only the payment "committed" gets its marker."""
    database = create_engine(database_url)
    with client("bank", checker=create_engine(database_url)) as tally:
        die_at_commit(database, committed=body == "committed")
        with database.connect() as connection, tally.transaction(connection) as tx:
            tx.publish("payments", body)
    raise AssertionError("the commit did not end the process")


def relay(engine_class: str, database_url: str) -> None:
    """Run `tallymq relay`, and die when the cluster has stored the part of a shipment that goes to "transfers"."""
    producer = pkgutil.resolve_name(engine_class)
    ship = producer.ship

    async def ship_one_topic(self, shard, items, shipment) -> None:
        if items[0].outgoing.topic != "transfers":
            await asyncio.Future()
        await ship(self, shard, items, shipment)
        os._exit(0)

    producer.ship = ship_one_topic
    tallymq.cli.main(["relay", database_url])


if __name__ == "__main__":
    {each.__name__: each for each in (bank, pay, relay)}[sys.argv[1]](*sys.argv[2:])
