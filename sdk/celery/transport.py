"""The kombu transport: one connection, which hands its channels' messages to `drain_events` or to Celery's loop."""

import importlib.metadata
import itertools
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Self

from celery import signals
from kombu import Connection
from kombu.asynchronous import Hub
from kombu.transport import base

from tallymq._base.kombu import SCHEME
from tallymq.celery.broker import Broker, broker_of
from tallymq.celery.channel import Channel
from tallymq.celery.endpoint import endpoint_of, split_login
from tallymq.celery.notices import no_effect
from tallymq.celery.options import options_of
from tallymq.exceptions import Unavailable

_worker_pid = 0


def _on_worker_init(**_arguments: object) -> None:
    """Enable two steps that Celery runs only on brokers that it lists. Mingle tells a new worker what is revoked."""
    from celery.worker.consumer import Gossip, Mingle

    global _worker_pid
    _worker_pid = os.getpid()
    for step in (Gossip, Mingle):
        step.compatible_transports = {*step.compatible_transports, SCHEME}


def _on_worker_ready(sender: Any, **_arguments: object) -> None:  # noqa: ANN401 - Celery's consumer
    """Warn of the settings for a lost connection, which a running worker never sees."""
    if not isinstance(sender.connection.transport, Transport):
        return
    for name, defaults in (
        ("worker_cancel_long_running_tasks_on_connection_loss", [False, None]),
        ("broker_connection_retry", [True]),
        ("broker_connection_max_retries", [100, 0, None]),
    ):
        if sender.app.conf.get(name) not in defaults:
            no_effect(f"Once the worker runs, {name}", "the client reconnects by itself, and keeps its tasks")


signals.worker_init.connect(_on_worker_init)
signals.worker_ready.connect(_on_worker_ready)


class _Bell:
    """Makes Celery's loop call `deliver` until it returns False. One message a turn lets acknowledgements out."""

    def __init__(self, hub: Hub, deliver: Callable[[], bool]) -> None:
        self._hub = hub
        self._deliver = deliver
        self._pid = os.getpid()
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        self._is_rung = False
        hub.add_reader(self._reader, self._on_readable)

    def ring(self) -> None:
        if not self._is_rung:
            self._is_rung = True
            with suppress(OSError):
                self._writer.send(b"\0")

    def _on_readable(self) -> None:
        if self._deliver():
            return
        with suppress(OSError):
            self._reader.recv(4096)
        self._is_rung = False
        # A message that arrived just now did not ring.
        if self._deliver():
            self.ring()

    def close(self) -> None:
        # A forked child shares the parent's epoll.
        if os.getpid() == self._pid:
            self._hub.remove(self._reader)
        self._reader.close()
        self._writer.close()


class Transport(base.Transport):  # type: ignore[misc]
    """The transport of `tally://`. As in kombu's virtual transports, it is its own connection."""

    can_parse_url = True
    driver_type = SCHEME
    driver_name = "tallymq"
    connection_errors = recoverable_connection_errors = (*base.Transport.connection_errors, Unavailable)
    recoverable_channel_errors = ()
    implements = base.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )

    def __init__(self, client: Connection, **options: object) -> None:
        super().__init__(client, **options)
        self._broker: Broker | None = None
        self._channels: list[Channel] = []
        self._channel_ids = itertools.count(1)
        self._arrived = threading.Event()
        self._bell: _Bell | None = None
        client.info = lambda: _plain_info(type(client).info(client))

    def driver_version(self) -> str:
        """Return the version of the client."""
        return importlib.metadata.version("tallymq")

    def as_uri(self, uri: str, *_options: object, **_named: object) -> str:
        """Return the URL for logs. kombu cannot parse one with several addresses."""
        return split_login(uri)[0]

    def establish_connection(self) -> Self:
        """Check the options and the broker. Raises ConfigurationError, Unavailable."""
        self._broker = broker_of(endpoint_of(self.client), options_of(self.client.transport_options))
        # With an outbox, a transaction sends its tasks during an outage too.
        if os.getpid() == _worker_pid or not self._broker.client().settings.has_shipper:
            self._broker.ping(self.client.connect_timeout)
        return self

    def close_connection(self, _connection: Self) -> None:
        """Close the channels. The process keeps its client."""
        for channel in list(self._channels):
            channel.close()
        if self._bell is not None:
            self._bell.close()
            self._bell = None
        if self._broker is not None:
            self._broker.background.flush()

    def create_channel(self, _connection: Self) -> Channel:
        """Open a channel."""
        assert self._broker is not None
        self._channels.append(Channel(self, self._broker, next(self._channel_ids)))
        return self._channels[-1]

    def close_channel(self, channel: Channel) -> None:
        """Close a channel."""
        channel.close()

    def forget(self, channel: Channel) -> None:
        """Drop a closed channel."""
        self._channels.remove(channel)

    def wake(self) -> None:
        """Announce a message. Any thread may call it."""
        self._arrived.set()
        if (bell := self._bell) is not None:
            bell.ring()

    def drain_events(self, _connection: Self, timeout: float | None = None, **_options: object) -> None:
        """Deliver one message. Raises TimeoutError, which is `socket.timeout`."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            self._arrived.clear()
            if self._deliver():
                return
            if not self._arrived.wait(None if deadline is None else deadline - time.monotonic()):
                raise TimeoutError

    def register_with_event_loop(self, _connection: Self, hub: Hub) -> None:
        """Deliver messages on Celery's loop."""
        if self._bell is not None:
            self._bell.close()
        self._bell = _Bell(hub, self._deliver)
        self._bell.ring()

    def _deliver(self) -> bool:
        """Deliver one message, asking the channels in turn."""
        for _ in range(len(self._channels)):
            self._channels.append(self._channels.pop(0))
            if self._channels[-1].deliver():
                return True
        return False


def _plain_info(info: dict[str, Any]) -> dict[str, Any]:
    """Return a connection's arguments for `inspect stats`, which needs JSON and hides only the key "password"."""
    url, login = split_login(info["hostname"] or "")
    plain = {name: _plain(info[name]) for name in ("transport_options", "ssl")}
    alternates = [split_login(each)[0] for each in info["alternates"]]
    return {**info, **plain, "hostname": url, "password": login or info["password"], "alternates": alternates}


def _plain(value: object) -> object:
    if isinstance(value, dict):
        return {name: _plain(each) for name, each in value.items()}
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    return value if isinstance(value, str | int | float | None) else type(value).__name__
