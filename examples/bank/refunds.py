"""Li Lei's bank again, with transfers as sagas: the money arrives, or it comes back."""

import sys
from contextlib import closing
from functools import partial

import mortal
from lilei import next_number

from tallymq import SagaResult, Step, Tally


def main() -> None:
    """`refunds.py URL DATABASE LAST DEATH`: make the transfers up to number LAST, then wait until stdin is closed."""
    url, database, last, death = sys.argv[1:]
    mortal.choose_death(death)
    connect = partial(mortal.connect, database)
    with Tally(url, service="bank-a", database=connect) as tally, closing(connect()) as bank:
        transfer = tally.saga("transfer", [Step("transfers", group="bank-b")], lease_s=3)

        @transfer.on_failed
        def refund(saga: SagaResult, db: mortal.MortalConnection) -> None:
            db.transfer = int(saga.id)
            db.execute("UPDATE account SET balance = balance + ? WHERE owner = 'lilei'", (saga.json()["amount"],))
            db.execute("INSERT INTO refund VALUES (?, ?)", (int(saga.id), saga.reason))

        tally.start()
        while (number := next_number(bank)) <= int(last):
            payee = "hanmeimei" if number % 2 else "lintao"
            with tally.transaction(bank) as tx:
                bank.execute("UPDATE account SET balance = balance - 100 WHERE owner = 'lilei'")
                bank.execute("INSERT INTO transfer (number) VALUES (?)", (number,))
                transfer.start(tx, {"number": number, "to": payee, "amount": 100}, id=number, key=payee)
        sys.stdin.read()


if __name__ == "__main__":
    main()
