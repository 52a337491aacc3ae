"""The level `relay`: the scenarios of senders and sagas again in relay mode, and those for a relay that is missing."""

import re
import shlex
import time
from dataclasses import replace
from functools import wraps

from tests.conformance import sending
from tests.conformance.production import payloads, sagas
from tests.conformance.production.steps import expect_committed, logged_texts, relay, wait_health, wait_ready
from tests.conformance.rig import Rig, Scenario, expect, scenario

RULE = "messages-that-no-relay-ships"
TWO_LOOKS_S = 35
"""Within this time, a client looks at its waiting rows at least twice."""
ONLY_FOR_HALF_MESSAGES = (
    sending.a_check_on_a_copy_rolls_nothing_back,
    sending.a_check_races_a_commit_at_each_step,
    sending.a_cancelled_prepare_does_not_block_its_key,
    sending.a_failed_marker_does_not_block_its_key,
)


def in_relay_mode(original: Scenario) -> Scenario:
    """Return the scenario with a client in relay mode, and with a running relay."""

    @wraps(original.play)
    def play(rig: Rig) -> None:
        rig.is_relayed = True
        with relay(rig):
            original.play(rig)
        expect("the client's half messages", rig.broker.transactions("committed"), [])

    return replace(original, play=play)


def wait_for_advice(rig: Rig) -> list[str]:
    """Wait until the client is no longer ready, and return the arguments of the command that its health names."""

    def names_relay(health: dict) -> bool:
        return not health["ready"] and any("no relay" in problem for problem in health["problems"])

    wait_health(rig, "that no relay runs", names_relay)
    (problem,) = rig.program.health()["problems"]
    command = re.search(r"`(tallymq relay .*?)`", problem)[1]
    assert any(command in text for text in logged_texts(rig, level="error")), "the log lacks the command"
    return shlex.split(command)[1:]


@scenario(RULE, feature="relay")
def health_names_the_command_that_ships_the_waiting_rows(rig: Rig) -> None:
    rig.is_relayed = True
    rig.bypasses_database_link = True
    rig.start(topic="")
    expect_committed(rig.transfer("waiting"))
    arguments = wait_for_advice(rig)
    # MySQL reports the name of its machine, but the test's server listens only on loopback.
    arguments[1] = re.sub(r"(?<=^mysql://root@)[^:]+", "127.0.0.1", arguments[1])
    expect("the database's URL", arguments[1], rig.database.url)
    with relay(rig, arguments):
        rig.expect_agreement()
        wait_ready(rig)


@scenario(RULE, feature="relay")
def health_tells_a_relay_that_must_wait_from_one_that_has_died(rig: Rig) -> None:
    rig.is_relayed = True
    rig.broker.admin.update_topic(rig.broker.outgoing, paused=True)
    with relay(rig):
        rig.wait_for("the relay", lambda: rig.database.run("SELECT 1 FROM tallymq_intake"))
        rig.start(topic="")
        wait_ready(rig)
        expect_committed(rig.transfer("waiting"))
        end = time.monotonic() + TWO_LOOKS_S

        def stays_ready(health: dict) -> bool:
            expect("the problems beside a running relay", health["problems"], [])
            return time.monotonic() > end

        wait_health(rig, "readiness during two looks", stays_ready)
    wait_for_advice(rig)


@scenario(RULE)
def health_names_half_messages_of_a_group_that_keeps_its_rows(rig: Rig) -> None:
    def names_half_messages(health: dict) -> bool:
        return any("half messages, which leave no copy" in problem for problem in health["problems"])

    words = ["--server", rig.broker_link.proxy.address, "relay", rig.database.url, "--group", rig.broker.group]
    with relay(rig, [*words, "--keep-sent", "2d"]):
        rig.wait_for("the setting", lambda: rig.database.run("SELECT 1 FROM tallymq_keeping"))
    rig.start(topic="")
    expect_committed(rig.transfer("unkept"))
    wait_health(rig, "the half messages", names_half_messages)
    expect("readiness", rig.program.health()["ready"], True)
    assert any("leave no copy" in text for text in logged_texts(rig, level="error")), "the log lacks the problem"
    rig.database.run("DROP TABLE tallymq_keeping")
    wait_ready(rig)


SCENARIOS = [
    health_names_half_messages_of_a_group_that_keeps_its_rows,
    health_tells_a_relay_that_must_wait_from_one_that_has_died,
    health_names_the_command_that_ships_the_waiting_rows,
    *(
        in_relay_mode(each)
        for each in (*vars(sending).values(), *vars(sagas).values(), payloads.each_field_of_a_message_arrives)
        if isinstance(each, Scenario) and each not in ONLY_FOR_HALF_MESSAGES
    ),
]
