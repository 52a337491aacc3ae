"""RocketMQ's Java client 4.9, with TLS and signatures, on all servers: transactions, retries and orderly consuming."""

from tests.cluster.deployment import REMOTING_PORT
from tests.rocketmq.drivers import ClientError, Driver
from tests.workloads.product.ledger import Ledger, Outcome
from tests.workloads.product.workload import Workload, log, verdicts

LANGUAGE = "java4"
INTERVALS = {"interval_ms": 4_000, "commit_interval_ms": 5_000}


class RocketMqRemoting(Workload):
    """Every message arrives, also after its listener has failed, and in order for an orderly consumer.

    The protocol lets a client's retry store a message twice.
    """

    name = "rocketmq-remoting"

    def start(self) -> None:
        key, self._plan = self.site.add_user(self.name, signing=True), verdicts()
        self._halves = self.add_topic(Ledger("rocketmq-remoting-halves", is_stored_once=False))
        self._orderly = self.add_topic(Ledger("rocketmq-remoting-orderly", is_ordered=True, is_stored_once=False))
        addresses = ";".join(f"{host}:{REMOTING_PORT}" for host in self.deployment.hosts)
        configuration = {"endpoints": addresses, "tls": True, "key_id": key.key_id, "secret": key.secret, **INTERVALS}
        self._driver = self.resources.enter_context(Driver(LANGUAGE, self.folder, is_built=True, **configuration))
        self._driver("producer", name="producer", group=self.name)
        for ledger, mode in ((self._halves, ""), (self._orderly, "orderly")):
            self._driver("push", name=ledger.topic, group=ledger.topic, topic=ledger.topic, mode=mode)
        self.senders.repeat(self._send, self.pause_s)
        self.receivers.repeat(self._collect, self.pause_s)

    def _send(self) -> None:
        """The driver leaves a "silent" transaction to its check, and fails the first delivery of a "flaky" message."""
        number, verdict = next(self._plan)
        queue = number // 2 % 4
        if number % 2 == 0:
            ledger, body, options = self._orderly, f"queue-{queue} {number}", {"mode": "select", "queue": queue}
        elif number % 7 == 0:
            ledger, body, options = self._halves, f"flaky {number}", {}
        else:
            silent = " silent" if number % 3 == 0 else ""
            ledger, body, options = self._halves, f"{verdict} {number}{silent}", {"mode": "transaction"}
        send, outcome = ledger.begin(body, str(queue)), Outcome.ACKNOWLEDGED
        try:
            self._driver("send", name="producer", topic=ledger.topic, body=body, **options)
        except ClientError as error:
            log.info("%s: %s: %s", ledger.topic, body, error)
            outcome = Outcome.UNKNOWN
        send.end(Outcome.REFUSED if body.startswith("rollback") else outcome)

    def _collect(self) -> None:
        for message in self._driver.arrived("pushed"):
            if message["retries"] or not message["body"].startswith("flaky"):
                (self._halves if message["client"] == self._halves.topic else self._orderly).deliver(message["body"])
