"""Sessions, wills and retained messages in the state machine."""

from random import Random

import pytest

from tallymq.txn.model import commands as c
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.mqtt import layout, retained, sessions
from tests.support.reference_counts import wrong_usage
from tests.support.view import Shard


def opening(server, *, session=b"s", clean=False, expiry_ms=100, delay_ms=0):
    return c.OpenMqttSession(session, "", server, 1, clean, expiry_ms, b"will", delay_ms)


def due_wills(shard, after_ms=0):
    return layout.due(reading(shard.view), layout.DUE_WILLS, shard.now_ms + after_ms, 1_000)


def test_a_takeover_gets_the_newest_progress_and_fences_the_old_connection():
    shard = Shard()
    shard.apply(opening(1), c.SaveMqttSession(1, 1, 2, b"new"), c.SaveMqttSession(1, 1, 1, b"late"))
    opened = shard.do(opening(2))
    assert (opened.is_resumed, opened.progress, opened.evicted_server) == (True, b"new", 1)
    assert shard.apply(c.SaveMqttSession(1, 1, 3, b"stale"), opening(1)) == (Rejection.SESSION_TAKEN_OVER,) * 2
    shard.do(c.CloseMqttSession(1, 1, 0, True, b"stale"))
    repeated = shard.do(opening(2))
    assert (repeated.index, repeated.progress, len(due_wills(shard))) == (opened.index, b"new", 1)


@pytest.mark.parametrize(
    ("clean", "after_ms", "is_resumed", "wills"), [(0, 49, 1, 0), (0, 50, 1, 1), (1, 0, 0, 1), (0, 100, 0, 1)]
)
def test_only_resuming_in_time_cancels_a_delayed_will(clean, after_ms, is_resumed, wills):
    shard = Shard()
    shard.apply(opening(1, delay_ms=50), c.DropMqttServer(1, 8))
    assert due_wills(shard) == []
    shard.now_ms += after_ms
    assert shard.do(opening(2, clean=bool(clean))).is_resumed == is_resumed
    assert len(due_wills(shard)) == len(due_wills(shard, 1_000)) == wills


def test_limits_reject_only_what_adds_state(monkeypatch):
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
    monkeypatch.setattr(retained, "TOPIC_BYTES_MAX", 3)
    shard, full = Shard(), Rejection.MQTT_LIMIT_REACHED
    shard.apply(opening(1), c.CreateTopic("t", (0,), 1, 0))
    assert shard.do(opening(2, session=b"t")) is full
    assert shard.do(opening(2)).is_resumed
    writes = [("a", b"12"), ("b", b"12"), ("a", b"123"), ("a", b""), ("b", b"12")]
    assert shard.apply(*[c.RetainMqttMessage("t", *each, 0) for each in writes]) == (Done(), full, *[Done()] * 3)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("seed", range(5))
def test_any_history_leaves_nothing_behind(seed):
    shard, pick = Shard(), Random(seed).choice
    topic_id = shard.do(c.CreateTopic("t", (0,), 1, 0)).topic_id

    def command():
        holder, ms, flag = (pick((1, 2)), pick((1, 2, 3))), pick((0, 5, 50)), pick((True, False))
        opened = c.OpenMqttSession(pick((b"a", b"b")), "acme/", *holder, flag, ms, pick((b"", b"w")), pick((0, 9)))
        kept = c.RetainMqttMessage("t", pick("ab"), pick((b"", b"1", b"22")), ms)
        ends = c.CloseMqttSession(*holder, ms, flag, b"p"), c.DropMqttServer(holder[0], 1), c.SweepMqtt((), 0, 1)
        ends += c.DeleteMqttSession(pick((b"a", b"b"))), c.SweepMqtt(tuple(due_wills(shard)[:1]), 0, 1)
        return pick((opened, opened, opened, kept, c.SaveMqttSession(*holder, ms, b"p"), *ends))

    for step in range(100):
        shard.now_ms += pick((0, 4))
        shard.apply(command(), *[c.CountUsage(1)] * (step > 20), command())
        assert step < 25 or not wrong_usage(shard.view)
    shard.apply(c.DropMqttServer(1, 9), c.DropMqttServer(2, 9))
    shard.now_ms += 50
    shard.do(c.SweepMqtt(tuple(due_wills(shard)), topic_id, 9))
    assert shard.view.range(b"m", b"n", 9) == []


def test_a_paused_topic_accepts_the_deletion_of_a_retained_message_from_version_12_on():
    shard = Shard()
    shard.do(c.CreateTopic("t", (0,), 1, 0, options=c.TopicOptions(paused=True)))
    stored, deleted = (c.RetainMqttMessage("t", "a", message, 0) for message in (b"1", b""))
    assert shard.do(deleted) is Rejection.TOPIC_PAUSED
    assert shard.apply(c.RaiseVersion(12), stored, deleted)[1:] == (Rejection.TOPIC_PAUSED, Done())
