"""Concurrently create, delete and get a few topics, recording the outcomes in a history.

`python -m tests.workloads.administering --addresses A,B,C --name NAME --history FILE [--certificates FOLDER/NAME]`
"""

import argparse
import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
from google.rpc import error_details_pb2, status_pb2

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.secure import Certificates, channel_of_loop, parse
from tests.workloads.bodies import now_us
from tests.workloads.generator import REAL, Steps
from tests.workloads.history import Outcome, Topic, TopicCall
from tests.workloads.orders import Orders
from tests.workloads.recorder import Recorder

NAMES = ("linen", "cotton")
CALLERS = 3
CALL_S = 8.0
PAUSE_S = 0.4
DETAILS = "grpc-status-details-bin"


@dataclass(frozen=True)
class Options:
    """The command-line options."""

    addresses: str
    name: str
    history: Path
    certificates: str


def refusal_of(error: grpc.aio.AioRpcError) -> tuple[str, bool]:
    """Return an error's name and whether the call definitely had no effect."""
    for key, value in error.trailing_metadata() or ():
        if key == DETAILS:
            for detail in status_pb2.Status.FromString(value).details:
                info = error_details_pb2.ErrorInfo()
                if detail.Unpack(info):
                    return info.reason, info.metadata["definite"] == "true"
    return "", False


class Administrator:
    """One caller."""

    def __init__(self, client: str, addresses: list[str], recorder: Recorder, known: Certificates | None) -> None:
        self.client = client
        self.recorder = recorder
        self.chooser = random.Random(client)
        self.steps = Steps(REAL, self.chooser)
        self.channels = [channel_of_loop(each, known, [("grpc.max_reconnect_backoff_ms", 500)]) for each in addresses]

    async def work(self, stopped: asyncio.Event) -> None:
        """Calls until told to stop."""
        while not stopped.is_set():
            call, queues = self.steps.topic_call()
            await self.call(call, self.chooser.choice(NAMES), queues)
            with suppress(TimeoutError):
                await asyncio.wait_for(stopped.wait(), PAUSE_S)
        for channel in self.channels:
            await channel.close()

    async def call(self, call: TopicCall, name: str, queues: int) -> None:
        """Try each node until one is the leader, and record the outcome."""
        self.chooser.shuffle(self.channels)
        began = now_us()
        outcome, reason, seen = Outcome.REFUSED, "", queues
        for channel in self.channels:
            outcome, reason, seen = await self.ask(admin_pb2_grpc.AdminStub(channel), call, name, queues)
            if reason != "NOT_LEADER":
                break
        if call is TopicCall.GET and outcome is not Outcome.OK and reason != "UNKNOWN_TOPIC":
            return
        self.recorder.note(
            Topic(
                self.client,
                began,
                now_us(),
                outcome,
                call,
                name,
                seen,
                absent=reason == "UNKNOWN_TOPIC",
                differs=reason == "TOPIC_EXISTS",
                deleting=reason == "TOPIC_DELETING",
            )
        )

    @staticmethod
    async def ask(stub: Any, call: TopicCall, name: str, queues: int) -> tuple[Outcome, str, int]:
        """Call one node. Return the outcome, the error name and the number of queues."""
        try:
            if call is TopicCall.CREATE:
                await stub.CreateTopic(admin_pb2.CreateTopicRequest(name=name, queue_count=queues), timeout=CALL_S)
            elif call is TopicCall.DELETE:
                await stub.DeleteTopic(admin_pb2.DeleteTopicRequest(name=name), timeout=CALL_S)
            else:
                reply = await stub.GetTopic(admin_pb2.GetTopicRequest(name=name), timeout=CALL_S)
                queues = len(reply.topic.queue_shards)
        except grpc.aio.AioRpcError as error:
            reason, definite = refusal_of(error)
            return Outcome.REFUSED if definite else Outcome.UNKNOWN, reason, queues
        return Outcome.OK, "", queues


async def run(options: Options) -> None:
    """Works until told to stop."""
    recorder, orders = Recorder(options.history), Orders()

    def says() -> str:
        recorder.flush()
        return f"succeeded {recorder.succeeded}"

    telling = asyncio.create_task(orders.tell(says))
    addresses = options.addresses.split(",")
    known = parse(options.certificates)
    callers = [Administrator(f"{options.name}-{number}", addresses, recorder, known) for number in range(CALLERS)]
    await asyncio.gather(*(caller.work(orders.stopped) for caller in callers))
    print("stopped", flush=True)
    await orders.ended.wait()
    await telling
    recorder.close()


def main() -> None:
    """Parse the arguments and run the workload."""
    parser = argparse.ArgumentParser(prog="python -m tests.workloads.administering")
    for name in ("--addresses", "--name"):
        parser.add_argument(name, required=True)
    parser.add_argument("--history", type=Path, required=True)
    parser.add_argument("--certificates", default="")
    asyncio.run(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
