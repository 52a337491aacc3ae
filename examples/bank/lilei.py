"""Li Lei's bank. Each transfer atomically debits 100 yuan from his account and notifies Han Meimei's bank.

It needs no check handler: the client answers transaction checks from the marker row that it writes to this database.
"""

import sqlite3
import sys
import time

import mortal

from tallymq import Tally, TallyError


def transfer(tally: Tally, bank: mortal.MortalConnection, number: int) -> None:
    """One transfer of 100 yuan."""
    bank.transfer = number
    with tally.transaction(bank) as tx:
        bank.execute("UPDATE account SET balance = balance - 100 WHERE owner = 'lilei'")
        bank.execute("INSERT INTO transfer (number) VALUES (?)", (number,))
        tx.publish("transfers", {"number": number, "to": "hanmeimei", "amount": 100}, key="hanmeimei")


def next_number(bank: mortal.MortalConnection) -> int:
    """Return the next transfer number. A transfer happened if and only if the database has its row."""
    row = bank.execute("SELECT coalesce(max(number), 0) + 1 FROM transfer").fetchone()
    return int(row[0])


def main() -> None:
    """`lilei.py URL DATABASE TRANSFERS DEATH`: make the transfers, then wait until stdin is closed."""
    url, database, transfers, death = sys.argv[1:]
    mortal.choose_death(death)
    bank = mortal.connect(database)
    with Tally(url, service="bank-a", database=lambda: sqlite3.connect(database), timeout_s=5.0) as tally:
        while (number := next_number(bank)) <= int(transfers):
            try:
                transfer(tally, bank, number)
            except TallyError as error:
                # No recovery is needed: the database records the outcome, and a check resolves the message.
                print(f"transfer {number}: {type(error).__name__}", file=sys.stderr)
            time.sleep(0.01)
        sys.stdin.read()


if __name__ == "__main__":
    main()
