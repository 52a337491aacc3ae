"""A client with an outbox, of this release or the last: `outbox_program.py NAME SERVICE_URL DATABASE_URL [ENGINE]`.

NAME is its producer group and its topic. It sends a message for each line `KEY BODY` of its input, and closes when that
ends. Given the name of the engine's class, it dies once its first shipment is stored.
"""

import logging
import pkgutil
import signal
import sys

from sqlalchemy import create_engine

from tallymq import Tally


def die_after_shipping(engine_class: type) -> None:
    ship = engine_class.ship

    async def ship_and_die(*arguments) -> None:
        await ship(*arguments)
        signal.raise_signal(signal.SIGKILL)

    engine_class.ship = ship_and_die


def main(name: str, url: str, database: str, engine_class: str = "") -> None:
    logging.basicConfig(level=logging.INFO)
    if engine_class:
        die_after_shipping(pkgutil.resolve_name(engine_class))
    engine = create_engine(database)
    with Tally(url, group=name, checker=engine, mode="outbox") as tally:
        tally.start()
        for key, body in map(str.split, sys.stdin):
            with engine.connect() as connection, tally.transaction(connection) as tx:
                tx.publish(name, body, key=key)


if __name__ == "__main__":
    main(*sys.argv[1:])
