"""The two banks of `make bank`, with sagas: one sends half messages, and the other through its outbox."""

import time

from tallymq import Message
from tests.support.servers import MariaDb, Postgres
from tests.workloads.between_banks import BetweenBanks
from tests.workloads.product.ledger import Ledger, Outcome
from tests.workloads.product.workload import POLL_S, SETTLE_S, Workload
from tests.workloads.two_banks import WORKERS_EACH, Run

MODES = ("half", "outbox")
AUDIT_PAUSE_S = 5.0


class Bank(Workload):
    """The money stays constant, and each transfer is stored once and either credited or refunded, once."""

    name = "bank"

    def start(self) -> None:
        key, enter = self.site.add_user(self.name, "to-", "teller-", "clerk-"), self.resources.enter_context
        log = enter((self.folder / "programs.txt").open("ab"))
        place = BetweenBanks(self.site.cluster, enter(Postgres()), enter(MariaDb()), log)
        self._run = Run(place, MODES, sagas=True)
        self._run.watch.pause_s = AUDIT_PAUSE_S
        self.resources.callback(self._run.end)
        files = self.site.application
        for bank, other, mode in zip(self._run.banks, self._run.banks[::-1], MODES, strict=True):
            # A saga's transfer may be declined or time out, so only the books can say whether it had to arrive.
            topic = f"to-{other.books.kind}"
            self.ledgers.append(Ledger(topic, is_all_delivered=False, is_sent_directly=mode == "half"))
            for program in bank.programs:
                program.environment |= {"BANK_MODE": mode, "BANK_CERTIFICATES": str(files.folder / files.name)}
                program.environment["TALLYMQ_CREDENTIAL"] = key.credential
        self._run.set_up()
        self.senders.repeat(self._allow_more, self.pause_s * len(MODES))
        self.receivers.repeat(self._copy_books, POLL_S)

    def settle(self) -> None:
        self._run.last_fault = time.monotonic()
        self._run.settle(sum(bank.allowed for bank in self._run.banks), SETTLE_S)
        self.receivers.stop()
        self._copy_books()
        super().settle()

    def stop(self) -> None:
        super().stop()
        self._run.allow(len(MODES) * max(bank.allowed for bank in self._run.banks))

    def check(self) -> list[str]:
        outcome = self._run.outcome(0.0)
        self.remark = f"{outcome.refunded} sagas refunded, {outcome.undone} after a credit; {outcome.looks} audits"
        return [*super().check(), *outcome.wrong]

    def body_of(self, message: Message) -> str:
        return str(message.json()["number"])

    def _allow_more(self) -> None:
        for bank, ledger in zip(self._run.banks, self.ledgers, strict=True):
            bank.expect_alive()
            if bank.allowed < len(ledger.sends) + 2 * WORKERS_EACH:
                bank.allow(bank.allowed + 1)

    def _copy_books(self) -> None:
        """Add the new transfers and credits to the ledgers."""
        for bank, other, ledger in zip(self._run.banks, self._run.banks[::-1], self.ledgers, strict=True):
            known = {send.body for send in ledger.sends}
            for number, is_made in bank.books.decisions():
                if str(number) not in known:
                    ledger.begin(str(number)).end(Outcome.ACKNOWLEDGED if is_made else Outcome.REFUSED)
            known = {each.body for each in ledger.deliveries}
            for number, _ in other.books.receipts():
                if str(number) not in known:
                    ledger.deliver(str(number), is_final=True)
