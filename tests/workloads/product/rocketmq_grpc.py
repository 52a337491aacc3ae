"""RocketMQ's official Python client, with TLS and signatures, through the gateway: transactions and FIFO messages."""

from tests.cluster.deployment import RETRY, ROCKETMQ_PORT
from tests.rocketmq.drivers import ClientError, Driver
from tests.workloads.product.ledger import Ledger, Outcome
from tests.workloads.product.workload import Workload, log, verdicts

FIFO_GROUPS = 4


class RocketMqGrpc(Workload):
    """The client's retries are stored once, and push consumers get every message, in order within a FIFO group."""

    name = "rocketmq-grpc"

    def start(self) -> None:
        self._key, self._plan = self.site.add_user(self.name, signing=True), verdicts()
        self._halves = self.add_topic(Ledger("rocketmq-grpc-halves"))
        self._fifo = self.add_topic(Ledger("rocketmq-grpc-fifo", is_ordered=True), order="key")
        self._driver = self._start_producer()
        for ledger in self.ledgers:
            self.site.admin.create_group(ledger.topic, retry=RETRY, lease="10s")
            self._driver("subscribe", group=ledger.topic, topic=ledger.topic, push=True)
        self.senders.repeat(self._send, self.pause_s)
        self.receivers.repeat(self._collect, self.pause_s)

    def stop(self) -> None:
        """Start another producer: after a restart of its server, this client gets no checks for up to ten minutes."""
        super().stop()
        self._start_producer()

    def _start_producer(self) -> Driver:
        address = f"{self.deployment.gateway.host}:{ROCKETMQ_PORT}"
        signed = {"key_id": self._key.key_id, "secret": self._key.secret}
        tls = {"tls": True, "ca": str(self.site.application.ca)}
        driver = Driver("python", self.folder, endpoints=address, timeout_s=10, **signed, **tls)
        self.resources.enter_context(driver)("producer", topics=[ledger.topic for ledger in self.ledgers])
        return driver

    def _send(self) -> None:
        number, verdict = next(self._plan)
        is_half, is_left_to_check = number % 2 == 1, number % 3 == 0
        ledger, group = (self._halves, "") if is_half else (self._fifo, f"group-{number // 2 % FIFO_GROUPS}")
        send, outcome = ledger.begin(f"{verdict if is_half else group} {number}", group), Outcome.UNKNOWN
        try:
            sent = self._driver("send", topic=ledger.topic, body=send.body, group=group, half=is_half)
            outcome = Outcome.ACKNOWLEDGED
            if is_half and not is_left_to_check:
                self._driver(verdict, message=sent["id"])
        except ClientError as error:
            log.info("%s: %s: %s", ledger.topic, send.body, error)
        send.end(Outcome.REFUSED if send.body.startswith("rollback") else outcome)

    def _collect(self) -> None:
        for message in self._driver.arrived("pushed"):
            (self._halves if message["topic"] == self._halves.topic else self._fifo).deliver(message["body"])
