"""One saga has a step in each library, while the participants are killed and their actions are held up."""

import random
from contextlib import ExitStack

import pytest

from tests.conformance.broker import Broker, proxied_node
from tests.conformance.database import POSTGRESQL, Database
from tests.conformance.faults import Link
from tests.conformance.libraries import command_of
from tests.conformance.production.starter import create_step, starter_of, topics_of
from tests.conformance.program import Program
from tests.conformance.rig import Rig
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.soak,
    pytest.mark.needs_postgres,
    pytest.mark.needs_java,
    pytest.mark.needs_go,
    pytest.mark.needs_npm,
]

LIBRARIES = ("Go", "Java", "Node.js", "Python")
SAGAS = 40
DECLINING = 0.15
KILLED_CALLS = {3, 30, 45}
"""The calls of its handlers at which each participant is killed."""
END_S = 600


class Participant:
    def __init__(self, rig):
        self.rig = rig
        self.step = create_step(rig.broker, "step", timeout="30s")
        self.calls = 0
        self.start()

    def start(self):
        self.rig.start(topic="", saga_topics=topics_of(self.step), workers=2, lease_ms=3_000, check_after_ms=3_000)

    def answer(self, chance):
        while handler := self.rig.program.take_handler():
            self.calls += 1
            phase = handler.event["saga"]["phase"]
            declines = phase == "action" and handler.label.startswith("order") and chance.random() < DECLINING
            handler.label += f" {phase}"
            assert handler.write() is None
            handler.send("decline" if declines else "return", reason="sold out")
            if self.calls in KILLED_CALLS:
                self.rig.program.kill()
                self.start()

    def hold_actions(self, is_held):
        self.rig.broker.admin.update_group(self.step.group, topic=self.step.topic, paused=is_held)

    def is_drained(self):
        return all(self.rig.broker.is_drained(topic) for topic in topics_of(self.step))

    def phases_of(self, saga):
        return [phase for label, phase in map(str.split, self.rig.database.effects()) if label == saga]


@pytest.fixture
def participants(tmp_path):
    started = []
    with ExitStack() as stack:
        node = stack.enter_context(proxied_node())
        server = stack.enter_context(POSTGRESQL.server())
        links = (Link(node.proxy), Link(stack.enter_context(TcpProxy(f"127.0.0.1:{server.port}"))))
        for number, library in enumerate(LIBRARIES):
            database = stack.enter_context(Database(POSTGRESQL, server, f"service{number}"))
            program = Program(command_of(library), tmp_path / f"{library}.log")
            stack.callback(program.kill)
            started.append(Participant(Rig(program, Broker(node.tally, node.stub, database.name), database, *links)))
        yield started


def right_phases(saga, step_number):
    """Return what may have taken effect at a step of a saga that has ended."""
    if not saga.failed_step:
        return [["action", "confirmation"]]
    if step_number < len(saga.results):
        return [["action", "compensation"]]
    if step_number == len(saga.results) and saga.reason == "timed out":
        return [[], ["action", "compensation"]]
    return [[]]


def test_each_step_is_confirmed_or_undone_exactly_once(participants):
    chance = random.Random(0)

    def answer_until(what, holds):
        def answer_and_look():
            for participant in participants:
                participant.answer(chance)
            return holds()

        wait_for(what, answer_and_look, END_S)

    def finish(*labels):
        for label in labels:
            starter.start(label)
        answer_until("the sagas to end", lambda: starter.ended.keys() >= set(labels))

    with starter_of(participants[0].rig.broker_link.proxy.address, *(each.step for each in participants)) as starter:
        finish(*(f"order-{number}" for number in range(SAGAS)))
        for participant in participants:
            participant.hold_actions(True)
            finish(f"overtaken-{participant.step.group}")
            participant.hold_actions(False)
        finish("last")
        answer_until("the late actions", lambda: all(each.is_drained() for each in participants))

    assert {saga.reason for saga in starter.ended.values()} == {"", "sold out", "timed out"}
    for number, participant in enumerate(participants):
        assert participant.calls >= min(KILLED_CALLS)
        assert participant.phases_of(f"overtaken-{participant.step.group}") == []
        for saga in starter.ended.values():
            assert participant.phases_of(saga.id) in right_phases(saga, number), saga
