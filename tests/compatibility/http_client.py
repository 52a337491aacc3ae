"""A small client of the HTTP API."""

import json
import urllib.error
import urllib.request

from tests.support.waiting import wait_for


class Api:
    def __init__(self, address: str, credential: str = "") -> None:
        self.address, self.credential = address, credential

    def send(self, line: str, body: object = None):
        """Make the call "METHOD PATH" once, and return the reply and its JSON."""
        method, path = line.split()
        headers = {"Content-Type": "application/json"}
        headers |= {"Authorization": f"Bearer {self.credential}"} if self.credential else {}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}/v1/{path}", data, headers, method=method)
        try:
            reply = urllib.request.urlopen(request, timeout=90)
        except urllib.error.HTTPError as error:
            reply = error
        with reply:
            return reply, json.loads(reply.read() or "null")

    def call(self, line: str, body: object = None):
        """Return the JSON of a call that must succeed. It is repeated while the server says that it may be."""

        def attempt():
            reply, document = self.send(line, body)
            assert reply.status < 300 or document["retryable"], (self.address, line, document)
            return reply.status < 300 and [document]

        return wait_for(line, attempt)[0]

    def take(self, topic: str, group: str, count: int) -> list[dict]:
        """Receive and acknowledge at least so many messages."""
        messages = []

        def has_enough():
            # A receive that ends before its slow lease gives that message back, and the next one overtakes it.
            received = self.call(f"POST topics/{topic}/groups/{group}/receive?wait_ms=20000&max_messages=1")["messages"]
            if received:
                self.call("POST ack", {"receipts": [each["receipt"] for each in received]})
            messages.extend(received)
            return len(messages) >= count

        wait_for(f"{count} messages of {topic}", has_enough)
        return messages
