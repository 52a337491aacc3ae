"""One client's connection, from CONNECT to its end."""

import asyncio
import math
import secrets
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack

import structlog

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.identity.authenticator import Caller, is_access_key
from tallymq.service.core.tasks import Tasks, wait_up_to
from tallymq.service.features.mqtt.front import packets, reasons
from tallymq.service.features.mqtt.front.messages import properties_of, publication_of
from tallymq.service.features.mqtt.front.packets import Ack, Connect, Decoder, Disconnect, Encoder, Kind, Packet, Ping
from tallymq.service.features.mqtt.front.reasons import Reason, Violation
from tallymq.service.features.mqtt.front.requests import Requests
from tallymq.service.features.mqtt.front.streams import READ_BYTES, Stream
from tallymq.service.features.mqtt.front.wire import Property, PropertyList
from tallymq.service.features.mqtt.hub import Hub
from tallymq.service.features.mqtt.model import EXPIRY_S_MAX, Delivery, Login, Publication
from tallymq.service.features.mqtt.session import Session

CONNECT_S = 10.0
PACKET_S = 60.0
"""The time for the rest of a packet that has begun."""
LAST_REQUESTS_S = 2.0
"""How long the requests before a packet that ends the connection may still take."""
RECEIVE_MAX = 256
CLIENT_ID_BYTES_MAX = 256

log = structlog.get_logger("tallymq.service.features.mqtt.front")


Admit = Callable[["Connection", Principal, str], AbstractContextManager[None]]
"""Counts the connection of a principal and a client ID within a `with` block. Raises Refused."""


class Connection:
    """Implements `model.Client`. With `needs_password`, neither anonymity nor a certificate suffices."""

    def __init__(self, hub: Hub, stream: Stream, caller: Caller, admit: Admit, needs_password: bool) -> None:
        self._hub = hub
        self._stream = stream
        self._caller = caller
        self._admit = admit
        self._name = ""
        self._needs_password = needs_password
        self._decoder = Decoder()
        self._encoder: Encoder
        self._asked: Connect | None = None
        self.is_identified = self._has_left = False
        self._error: BaseException | None = None
        self._scope: asyncio.Timeout | None = None

    async def run(self) -> None:
        """Serve the client until either side ends the connection. The caller closes the stream."""
        try:
            async with asyncio.timeout(None) as self._scope:
                with ExitStack() as held:
                    await self._serve(held)
        except Exception as error:  # noqa: BLE001 - it ends this connection only, and `_report` logs it
            self._error = self._error or error
        finally:
            self._scope = None
        if self._error is not None and not isinstance(self._error, EOFError):
            self._report(self._error)

    def evict(self) -> None:
        """Make room for a newer connection."""
        self.end(Refused(Error.TOO_MANY_STREAMS, "MQTT connections"))

    # Client

    def deliver(self, delivery: Delivery, message: Publication, expiry_s: int | None, *, is_repeat: bool) -> bool:
        """Send a message. Return False if it is too large for the client."""
        found = properties_of(message.headers) if self._encoder.is_v5 else []
        found += [(Property.SUBSCRIPTION_ID, each) for each in delivery.identifiers]
        if expiry_s is not None:
            found.append((Property.MESSAGE_EXPIRY, expiry_s))
        encoded = self._encoder.publish(delivery, message.name, found, message.payload, is_repeat)
        fits = len(encoded) <= self._encoder.bytes_max
        self._hub.core.metrics.count_call("Mqtt.Deliver", "OK" if fits else Reason.PACKET_TOO_LARGE.name)
        if fits:
            self._stream.write(encoded)
        return fits

    def release(self, packet_id: int) -> None:
        """Send PUBREL."""
        self._stream.write(self._encoder.ack(Kind.PUBREL, packet_id))

    async def drain(self) -> None:
        """Wait until the connection can take more."""
        await self._stream.drain()

    def end(self, reason: BaseException) -> None:
        """Interrupt `run`, unless it is only storing the last messages of a client that has left."""
        if self._error is None and self._scope is not None:
            self._error = reason
            if not self._has_left:
                self._scope.reschedule(0)

    # Internals

    async def _serve(self, held: ExitStack) -> None:
        asked, _ = await self._next_packet(CONNECT_S)
        assert isinstance(asked, Connect), "the decoder accepts no other first packet"
        self._asked, self._encoder = asked, Encoder(self._decoder.is_v5, asked.properties)
        if not asked.keep_alive_s:
            self._stream.probe_when_idle()
        login, metrics = _login_of(asked, self._encoder.is_v5), self._hub.core.metrics
        principal = await self._authenticate(asked)
        self._name = principal.name
        held.enter_context(self._admit(self, principal, login.client_id))
        async with self._hub.connect(principal, login, self) as session:
            self._stream.write(self._encoder.accept(session.is_resumed, _granted(asked, session)))
            self.is_identified = True
            metrics.count_call("Mqtt.Connect", "OK")
            session.start()
            with Tasks(self.end) as tasks:
                requests = Requests(
                    session, self._encoder, self._stream.write, tasks, metrics, self._hub.core.pools.request_bytes
                )
                held.callback(requests.close)
                try:
                    await self._receive(session, requests, 1.5 * asked.keep_alive_s or math.inf)
                except EOFError:
                    pass
                except Violation:
                    # Without their acknowledgements, the client would repeat the messages before a bad packet for ever.
                    await wait_up_to(LAST_REQUESTS_S, tasks.wait())
                    raise
                self._has_left = True
                await tasks.wait()

    async def _authenticate(self, asked: Connect) -> Principal:
        """Accept an access key as user name and password, or an access key or a JWT as the password."""
        password = asked.password.decode("latin-1")
        credential = f"{asked.user}:{password}" if is_access_key(asked.user) and ":" not in password else password
        try:
            principal = await self._hub.core.authenticator.authenticate(self._caller, [f"Bearer {credential}"])
        except Refused as refused:
            if refused.name == Error.UNAUTHENTICATED:
                raise Violation(str(refused), Reason.BAD_USER_NAME_OR_PASSWORD) from None
            raise
        if self._needs_password and principal.credential in ("", "certificate"):
            raise Violation("a page of another site needs an access key or a token", Reason.NOT_AUTHORIZED)
        return principal

    async def _receive(self, session: Session, requests: Requests, silent_s_max: float) -> None:
        while True:
            packet, size = await self._next_packet(silent_s_max)
            match packet:
                case Ack(kind=Kind.PUBREC) if packet.reason < Reason.UNSPECIFIED_ERROR:
                    session.outbox.received(packet.packet_id)
                case Ack() if packet.kind != Kind.PUBREL:
                    session.outbox.finished(packet.packet_id)
                case Ping():
                    self._stream.write(packets.packet(Kind.PINGRESP))
                case Disconnect(reason, expiry_s):
                    if expiry_s and not session.expiry_s:
                        raise Violation("the session expiry interval was 0 in CONNECT", Reason.PROTOCOL_ERROR)
                    session.expiry_s = session.expiry_s if expiry_s is None else expiry_s
                    session.with_will = reason != Reason.SUCCESS
                    return
                case _:
                    assert not isinstance(packet, Connect), "the decoder accepts no second one"
                    await requests.add(packet, size)

    async def _next_packet(self, wait_s: float) -> tuple[Packet, int]:
        """Return a packet and its size. Raises Violation, or EOFError once the client has closed."""
        buffer, now_s = self._decoder.buffer, asyncio.get_running_loop().time
        until_s, budget = now_s() + wait_s, self._hub.core.pools.request_bytes
        while True:
            size = len(buffer)
            if (packet := self._decoder.decode()) is not None:
                return packet, size - len(buffer)
            if size:
                until_s = min(until_s, now_s() + PACKET_S)
            counted = size if size > READ_BYTES else 0
            if self._stream.is_flooded or (counted and not budget.take(self._name, counted)):
                raise Violation("too many bytes are in transit", Reason.SERVER_BUSY)
            try:
                async with asyncio.timeout_at(None if until_s == math.inf else until_s):
                    data = await self._stream.read()
            except TimeoutError:
                raise Violation("no complete packet arrived in time", Reason.KEEP_ALIVE_TIMEOUT) from None
            finally:
                if counted:
                    budget.give_back(self._name, counted)
            if not data:
                raise EOFError
            buffer += data
            await self._hub.core.pools.turns.wait(self._name)
            if len(data) == READ_BYTES:
                # More is buffered, so the next read would not let other connections run.
                await asyncio.sleep(0)

    def _report(self, error: BaseException) -> None:
        if not isinstance(error, Violation | Refused):
            log.error("MQTT connection failed", exc_info=error)
            error = from_exception(error)
        reason = reasons.for_ending(error, is_connected=self.is_identified)
        outcome = error.name if isinstance(error, Refused) else reason.name
        self._hub.core.metrics.count_call("Mqtt.Disconnect" if self.is_identified else "Mqtt.Connect", outcome)
        log.debug("closing an MQTT connection", source=self._caller.source, reason=str(error))
        if reason is Reason.ADMINISTRATIVE_ACTION and not self.is_identified:
            # CONNACK has no such code.
            reason = Reason.SERVER_UNAVAILABLE
        encoder = self._encoder if self._asked else Encoder(self._decoder.is_v5, {})
        self._stream.write((encoder.disconnect if self.is_identified else encoder.reject)(reason, str(error)))


def _login_of(asked: Connect, is_v5: bool) -> Login:
    if Property.AUTHENTICATION_METHOD in asked.properties:
        raise Violation("enhanced authentication is not supported", Reason.BAD_AUTHENTICATION_METHOD)
    is_unlimited = not is_v5 and not asked.clean_start
    if len(asked.client_id.encode()) > CLIENT_ID_BYTES_MAX or (is_unlimited and not asked.client_id):
        raise Violation(f"a client ID has 1 to {CLIENT_ID_BYTES_MAX} bytes", Reason.CLIENT_IDENTIFIER_NOT_VALID)
    client_id, will = asked.client_id or f"auto{secrets.token_hex(9)}", asked.will
    return Login(
        client_id,
        asked.clean_start,
        EXPIRY_S_MAX if is_unlimited else asked.properties.get(Property.SESSION_EXPIRY, 0),
        asked.properties.get(Property.RECEIVE_MAXIMUM, RECEIVE_MAX),
        publication_of(will, client_id) if will else None,
        will.properties.get(Property.WILL_DELAY, 0) if will else 0,
        has_reason_codes=is_v5,
    )


def _granted(asked: Connect, session: Session) -> PropertyList:
    found: PropertyList = [
        (Property.RECEIVE_MAXIMUM, RECEIVE_MAX),
        (Property.MAXIMUM_PACKET_SIZE, packets.PACKET_BYTES_MAX),
        (Property.TOPIC_ALIAS_MAXIMUM, 0),
    ]
    if session.expiry_s != session.login.expiry_s:
        found.append((Property.SESSION_EXPIRY, session.expiry_s))
    if not asked.client_id:
        found.append((Property.ASSIGNED_CLIENT_ID, session.login.client_id))
    return found
