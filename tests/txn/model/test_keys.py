"""Keys sort numerically, and no name is a prefix of another name's range."""

from tallymq.txn.model import keys
from tallymq.txn.model.commands import CreateTopic, EnsureQueue, Publish, PutGroup
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import lookup
from tests.support.view import Shard

NAMES = ["a", "a.", "a/b", "a0", "ab", "aa", "b"]


def test_every_kind_of_key_has_a_unique_prefix() -> None:
    """This includes the old prefix of checks, which is still read in stores written by an earlier version."""
    letters = {name: value for name, value in vars(keys).items() if name.isupper() and isinstance(value, bytes)}
    letters = {name: value for name, value in letters.items() if not name.startswith("_")}
    assert letters.pop("MIRRORS") > keys.mirror_position_key(1 << 62, 0, "")
    assert {keys.CHECKS, keys.UNANSWERED, keys.HOLD_QUEUES, keys.KEY_LOCKS} <= set(letters.values())
    # Only a single key, which is never scanned as a range, may be the start of another prefix.
    nested = {short for short in letters.values() for long in letters.values() if long[:-1].startswith(short)}
    assert nested == {keys.ACCESS, keys.COUNTING, keys.EPOCH, keys.QUOTA_SUMMARY, keys.WEBHOOK_SUMMARY}
    assert len(set(letters.values())) == len(letters)


def test_the_keys_of_a_queue_and_no_others_lie_in_its_range() -> None:
    places = [keys.queue_id_of(topic_id, queue) for topic_id in (1, 2, 255, 256) for queue in (0, 1, 255)]
    all_keys = [keys.entry_key(place, last) for place in places for last in (0, 255, 256, 1 << 40)]
    for place in places:
        prefix = keys.entry_key(place, 0)[:-8]
        inside = [key for key in all_keys if prefix <= key < keys.end_of(prefix)]
        assert inside == sorted(key for key in all_keys if key[1:13] == place)


def test_a_seek_to_an_offset_finds_its_queue_entry() -> None:
    shard = Shard()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0))
    for sequence, count in enumerate((1, 5, 1, 9, 300)):
        batch = Batch("t", 0, 1, count, 0, 10 * count, 0)
        shard.do(Publish(Identity(1, sequence, shard.now_ms), "", "", (batch,)))
    for offset in range(316):
        (run,) = lookup.browse(shard.view, "t", 0, offset, 1)
        assert (run.first_offset, run.count) == (offset, 1)
    assert lookup.browse(shard.view, "t", 0, 316, 1) == []


def test_topics_and_groups_are_listed_by_name_page_by_page() -> None:
    shard = Shard()
    for name in NAMES:
        shard.do(CreateTopic(name, (0,), 0, 0))
        shard.do(PutGroup(name, 1, 1, 1, 1))
    for listing in (lookup.topics, lookup.group_records):
        found, after = [], ""
        while page := listing(shard.view, after, 2):
            found += [one.name for one in page]
            after = found[-1]
        assert found == sorted(NAMES)


def test_queues_are_listed_once_each_page_by_page() -> None:
    shard = Shard()
    wanted = [(name, queue) for name in NAMES for queue in (0, 1, 300)]
    for name, queue in wanted:
        shard.do(EnsureQueue(name, 1, queue, 301, 0, 0))
    found, after = [], ("", 0)
    while page := lookup.queues(shard.view, *after, 4):
        found += [(one.topic, one.queue) for one in page]
        after = found[-1]
    assert sorted(found) == sorted(wanted)
    assert len(set(found)) == len(found)


def test_a_longer_id_does_not_have_the_position_of_its_prefix() -> None:
    message_id = bytes(12) + (7).to_bytes(4, "big")
    assert keys.position_in_frame(message_id) == 7
    assert keys.position_in_frame(message_id + b"\0") != 7
