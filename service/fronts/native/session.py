"""The Session stream: transaction checks go out to a producer and its answers come in."""

import asyncio

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import answer_of
from tallymq.proto.broker_logic.encoding import check_message
from tallymq.proto.broker_logic.model import SessionOptions
from tallymq.proto.broker_logic.validation import check_heartbeat
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import AnyBroker
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.sessions import Session, unless_stalled
from tallymq.service.fronts.grpc.calls import Writer, read_first
from tallymq.service.fronts.grpc.fields import decode
from tallymq.service.fronts.grpc.intake import END, Context


async def serve_session(broker: AnyBroker, context: Context, principal: Principal) -> None:
    """Return when the client ends the stream. Raises Refused when the server ends it."""
    request = await read_first(context, messaging_pb2.SessionRequest)
    if request.WhichOneof("request") != "hello":
        raise Refused(Error.STREAM_OUT_OF_ORDER, "hello must come first")
    hello = request.hello
    check_heartbeat(hello.heartbeat_ms)
    options = SessionOptions(hello.producer_group, hello.instance, hello.wants_records, hello.client, hello.checks_max)
    # If both tasks fail, the client gets one of the errors, and the other error is not worth logging.
    with broker.check_session(principal, options) as session, Tasks(on_error=lambda _: None) as tasks:
        reader = tasks.start(_read(session, context))
        writer = tasks.start(_write(broker, session, Writer(context), hello.heartbeat_ms))
        try:
            if await tasks.until_first(broker.draining, reader, writer):
                raise Refused(Error.SHUTTING_DOWN)
        finally:
            writer.cancel()
            await asyncio.wait({writer})


async def _write(broker: AnyBroker, session: Session, writer: Writer, heartbeat_ms: int) -> None:
    welcome = messaging_pb2.SessionWelcome(node=broker.node, cluster=broker.cluster_name)
    writing = asyncio.Lock()

    async def write(reply: frames_pb2.SessionReply) -> None:
        async with writing:
            await writer.write(reply.SerializeToString())

    async def send_heartbeats() -> None:
        while heartbeat_ms:
            await asyncio.sleep(heartbeat_ms / 1_000)
            await write(frames_pb2.SessionReply(heartbeat=True))

    await unless_stalled(write(frames_pb2.SessionReply(welcome=welcome)))
    # A heartbeat fails only on a broken stream, which ends the reader too.
    with Tasks(on_error=lambda _: None) as tasks:
        tasks.start(send_heartbeats())
        await session.send_checks(lambda check: write(frames_pb2.SessionReply(check=check_message(check))))


async def _read(session: Session, context: Context) -> None:
    while (raw := await context.read()) is not END:
        request = decode(messaging_pb2.SessionRequest, raw)
        if request.WhichOneof("request") != "answer":
            raise Refused(Error.STREAM_OUT_OF_ORDER, "only answers may follow hello")
        session.answered(request.answer.check, *answer_of(request.answer))
        del raw, request
