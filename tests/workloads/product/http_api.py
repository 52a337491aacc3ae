"""Publishes, transactions, checks and receives over HTTPS, each call through any node or the gateway."""

import http.client
import json
import random
from contextlib import suppress
from typing import Any

from tests.cluster.deployment import HTTP_PORT, RETRY
from tests.workloads.product.ledger import Ledger, Outcome
from tests.workloads.product.workload import Workload, log, verdicts

CALL_S = 8.0
WAIT_MS = 3_000
ATTEMPTS = 3
RETRY_PAUSE_S = 0.3
STRANGER_PAUSE_S = 1.0


class Failed(Exception):
    """No attempt of a call succeeded."""

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome


class Client:
    """One thread's connections. It repeats a failed call on another server."""

    def __init__(self, workload: Workload, credential: str) -> None:
        files = workload.site.application
        context = files.context()
        context.load_cert_chain(files.certificate, files.key)
        self._connections = [
            http.client.HTTPSConnection(host, HTTP_PORT, timeout=CALL_S, context=context)
            for host in workload.deployment.hosts
        ]
        self._headers = {"Authorization": f"Bearer {credential}"}
        self._closing = workload.receivers.stopping

    def post(self, path: str, body: str = "") -> Any:
        """Return the reply. Raises Failed."""
        outcome = Outcome.REFUSED
        for connection in random.sample(self._connections, ATTEMPTS):
            try:
                connection.request("POST", f"/v1/{path}", body, self._headers)
                response = connection.getresponse()
                reply = json.loads(response.read() or "null")
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                reply = {"name": repr(error), "definite": isinstance(error, ConnectionRefusedError), "retryable": True}
            else:
                if response.status < 300:
                    return reply
            log.info("%s %s at %s: %s", path[:60], body[:30], connection.host, reply["name"])
            outcome = outcome if reply["definite"] else Outcome.UNKNOWN
            if not reply["retryable"] or self._closing.wait(RETRY_PAUSE_S):
                break
        raise Failed(outcome)


class Http(Workload):
    """A request id is stored once, an acknowledged message stays away, and a user without the grant stores nothing."""

    name = "http"

    def start(self) -> None:
        credential = self.site.add_user(self.name).credential
        self._ledger, self._plan = self.add_topic(Ledger("http")), verdicts()
        self.site.admin.create_group("http.readers", retry=RETRY)
        sender, checker, receiver = (Client(self, credential) for _ in range(3))
        stranger = Client(self, self.site.add_user("stranger").credential)
        self.senders.repeat(lambda: self._send(sender), self.pause_s)
        self.senders.repeat(lambda: self._send_without_grant(stranger), STRANGER_PAUSE_S)
        self.receivers.repeat(lambda: self._answer_checks(checker), self.pause_s)
        self.receivers.repeat(lambda: self._receive(receiver), self.pause_s)

    def _send(self, client: Client) -> None:
        """Send a plain message, or a half message that the sender or its check decides."""
        number, verdict = next(self._plan)
        is_plain, is_left_to_check = number % 2 == 0, number % 3 == 0
        send = self._ledger.begin(f"{'plain' if is_plain else verdict} {number}")
        try:
            path = "messages?" if is_plain else "transactions?producer_group=http&"
            reply = client.post(f"topics/http/{path}request_id={number}", send.body)
            outcome = Outcome.ACKNOWLEDGED
        except Failed as failure:
            reply, outcome = None, failure.outcome
        send.end(Outcome.REFUSED if send.body.startswith("rollback") else outcome)
        if reply and not is_plain and not is_left_to_check:
            self._decide(client, reply["transaction_id"], send.body)

    def _send_without_grant(self, client: Client) -> None:
        send = self._ledger.begin(f"stranger {len(self._ledger.sends)}")
        send.end(Outcome.REFUSED)
        with suppress(Failed):
            client.post("topics/http/messages", send.body)

    def _answer_checks(self, client: Client) -> None:
        with suppress(Failed):
            for check in client.post(f"producer-groups/http/checks?wait_ms={WAIT_MS}")["checks"]:
                self._decide(client, check["transaction_id"], check["messages"][0]["body"])

    def _decide(self, client: Client, transaction_id: str, body: str) -> None:
        with suppress(Failed):
            client.post(f"transactions/{transaction_id}/{body.split()[0]}")

    def _receive(self, client: Client) -> None:
        with suppress(Failed):
            query = f"wait_ms={WAIT_MS}&max_messages=32&lease_ms=10000"
            if messages := client.post(f"topics/http/groups/http.readers/receive?{query}")["messages"]:
                deliveries = [self._ledger.deliver(each["body"]) for each in messages]
                client.post("ack", json.dumps({"receipts": [each["receipt"] for each in messages]}))
                for delivery in deliveries:
                    delivery.is_final = True
