"""Han Meimei's bank. Each transfer adds 100 yuan to her account, once, however often its message is delivered.

A transfer to a closed account is declined. If a saga sent it, the client replies, and the sender refunds it.
"""

import logging
import sys
from functools import partial

import mortal

from tallymq import Decline, Message, Tally


def main() -> None:
    """`hanmeimei.py URL DATABASE DEATH`: credit transfers until stdin is closed."""
    url, database, death = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    mortal.choose_death(death)
    connect = partial(mortal.connect, database)
    with Tally(url, service="bank-b", database=connect) as tally:

        @tally.consumer("transfers", lease_s=3)
        def credit(message: Message, bank: mortal.MortalConnection) -> None:
            transfer = message.json()
            bank.transfer = transfer["number"]
            deposit = "UPDATE account SET balance = balance + ? WHERE owner = ? AND NOT closed"
            if bank.execute(deposit, (transfer["amount"], transfer["to"])).rowcount == 0:
                raise Decline("account closed")
            bank.execute("INSERT INTO receipt (number, message_id) VALUES (?, ?)", (transfer["number"], message.id))

        tally.start()
        sys.stdin.read()


if __name__ == "__main__":
    main()
