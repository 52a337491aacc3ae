"""On a full disk, health says what keeps the space, and advises the command that frees it."""

import re

import pytest

from tallymq._shared.cluster.health import examine
from tallymq.proto import admin_pb2 as admin
from tests.support.cli.answers import NOW_MS, well

GIB = 1 << 30
PURGE = "topic purge junk"
DELETE_DEAD_LETTERS = "dead-letter delete billing junk"
DEAD_LETTERS = {"dead_letter_group": "billing", "dead_letters": 1_000, "dead_letter_bytes": GIB}


def disk_finding(*, is_unreceived=False, **space):
    cluster = well()
    full = cluster.answers[1].report
    full.MergeFrom(admin.NodeReport(free_bytes=600 << 20, free_bytes_min=512 << 20))
    full.largest_topics.add(topic="junk", size_bytes=GIB, **space)
    if is_unreceived:
        # Another node leads the topic.
        cluster.answers[0].report.unreceived_topics.append("junk")
    (finding,) = (each for each in examine(cluster, {}, NOW_MS).findings if each.check == "disks")
    return finding


CASES = {
    "messages": ({}, [PURGE]),
    "a slow group": ({"slowest_group": "reports", "unfinished": 9}, [PURGE, "group leave reports junk"]),
    "dead letters and their messages": (DEAD_LETTERS, [DELETE_DEAD_LETTERS, PURGE]),
    "dead letters alone": (DEAD_LETTERS | {"outside_queues_bytes": GIB}, [DELETE_DEAD_LETTERS]),
    "dead letters of many groups": (
        DEAD_LETTERS | {"dead_letter_bytes": GIB // 3, "outside_queues_bytes": GIB},
        [DELETE_DEAD_LETTERS],
    ),
    "a few dead letters": (DEAD_LETTERS | {"dead_letter_bytes": 1_000}, [PURGE]),
    "delayed messages": ({"delayed": 9, "outside_queues_bytes": GIB}, [f"{PURGE} --delayed"]),
    "transactions in doubt": ({"in_doubt": 9, "outside_queues_bytes": GIB}, ["transaction list --in-doubt"]),
    "no receiver": ({"is_unreceived": True}, ["topic update junk --retention 7d"]),
}


@pytest.mark.parametrize(("space", "commands"), CASES.values(), ids=CASES)
def test_the_advice_frees_what_keeps_the_space(space, commands):
    assert re.findall(r"`tallymq (.+?)`", disk_finding(**space).action) == commands


def test_dead_letters_are_named_with_their_group_and_size():
    assert "group billing has 1,000 dead letters of 1.0 GiB" in disk_finding(**DEAD_LETTERS).message


def test_messages_that_wait_for_a_receiver_are_named():
    assert "older messages wait for a receiver" in disk_finding(is_unreceived=True).message
