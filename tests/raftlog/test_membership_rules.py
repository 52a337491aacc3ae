"""The allowed configuration changes, as pure functions, and the encoding of configurations."""

import random
import tracemalloc

import pytest

from tallymq.proto import replicated_pb2
from tallymq.raftlog.membership import (
    HOST_LENGTH_MAX,
    LEARNERS_MAX,
    MARK,
    NODE_LENGTH_MAX,
    VOTERS_MAX,
    AddLearner,
    Bind,
    Change,
    ChangeRejection,
    Configuration,
    ConfigurationDamaged,
    Demote,
    Place,
    Promote,
    Remove,
    Renew,
    changed,
    decode_configuration,
    encode_configuration,
    incarnation_of,
    initial_configuration,
    is_configuration,
    node_of,
)
from tallymq.raftlog.transport.codec import DecodeError, decode_entry


def places(names: str, start: int = 0) -> tuple[Place, ...]:
    return tuple(Place(name + (f"+{start}" if start else ""), name, "host", 7071) for name in names)


THREE = initial_configuration(places("abc"))
FULL = Configuration(places("abcde"), places("ABCDEFGHIJKLMNOPQRSTUVWXYZfghijk"[:LEARNERS_MAX], 9))


def test_an_added_node_gets_a_never_used_id() -> None:
    found = changed(THREE, AddLearner("d", "host", 7071), 57)
    assert found == Configuration(THREE.voters, (Place("d+57", "d", "host", 7071),))
    assert (node_of("d+57"), incarnation_of("d+57"), incarnation_of("d")) == ("d", 57, 0)


@pytest.mark.parametrize(
    "member", ["", "+", "+5", "d+", "d+0", "d+05", "d+-1", "d+x", "d+5+6", "d+" + "9" * 20, "d+٣", "d@5", "d@zz+5"]
)
def test_an_invalid_member_id_has_no_incarnation(member: str) -> None:
    assert incarnation_of(member) == -1


def test_a_learner_becomes_a_voter_and_a_voter_a_learner() -> None:
    learner = Configuration(THREE.voters, places("d", 57))
    voter = changed(learner, Promote("d+57"), 60)
    assert isinstance(voter, Configuration)
    assert (voter.voter_names, voter.learners) == ({"a", "b", "c", "d+57"}, ())
    assert changed(voter, Demote("d+57"), 61) == learner
    assert changed(voter, Remove("a"), 61) == Configuration((*THREE.voters[1:], *places("d", 57)))
    assert changed(learner, Remove("d+57"), 61) == THREE


def test_a_returning_learner_can_give_up_its_promised_vote() -> None:
    renewed = changed(THREE, Renew("c", 7), 57)
    assert isinstance(renewed, Configuration)
    assert [(place.member, place.returning) for place in renewed.learners] == [("c+57", True)]
    settled = changed(renewed, Demote("c+57"), 58)
    assert isinstance(settled, Configuration)
    assert [(place.member, place.storage_id, place.returning) for place in settled.learners] == [("c+57", 7, False)]
    assert settled.voters == renewed.voters
    assert changed(settled, Demote("c+57"), 59) is ChangeRejection.NOT_A_VOTER


@pytest.mark.parametrize(
    ("now", "change", "refusal"),
    [
        (THREE, AddLearner("a", "h", 1), ChangeRejection.ALREADY_A_MEMBER),
        (THREE, AddLearner("a+5", "h", 1), ChangeRejection.BAD_PLACE),
        (THREE, AddLearner("", "h", 1), ChangeRejection.BAD_PLACE),
        (THREE, AddLearner("n" * 64, "h", 1), ChangeRejection.BAD_PLACE),
        (THREE, AddLearner("d", "h", 70_000), ChangeRejection.BAD_PLACE),
        (THREE, AddLearner("d", "h" * 256, 1), ChangeRejection.BAD_PLACE),
        (THREE, Promote("a"), ChangeRejection.NOT_A_LEARNER),
        (THREE, Promote("d"), ChangeRejection.NOT_A_MEMBER),
        (THREE, Remove("a+5"), ChangeRejection.NOT_A_MEMBER),
        (Configuration(places("a"), places("b", 5)), Remove("a"), ChangeRejection.LAST_VOTER),
        (Configuration(places("a"), places("b", 5)), Demote("a"), ChangeRejection.LAST_VOTER),
        (Configuration(places("a"), places("b", 5)), Demote("b+5"), ChangeRejection.NOT_A_VOTER),
        (FULL, Promote("f+9"), ChangeRejection.TOO_MANY_VOTERS),
        (FULL, AddLearner("zz", "h", 1), ChangeRejection.TOO_MANY_LEARNERS),
        (FULL, Demote("a"), ChangeRejection.TOO_MANY_LEARNERS),
    ],
)
def test_forbidden_changes_are_rejected_by_name(now: Configuration, change: Change, refusal: ChangeRejection) -> None:
    assert changed(now, change, 57) is refusal


def test_majorities_of_configurations_that_follow_each_other_overlap() -> None:
    chance = random.Random(1)
    now, steps = THREE, 0
    for index in range(1, 3_000):
        members = sorted(now.names) or ["a"]
        change = chance.choice(
            [AddLearner(chance.choice("abcdefghijklm"), "h", 1)]
            + [kind(chance.choice(members)) for kind in (Promote, Demote, Remove)]
        )
        after = changed(now, change, index)
        if isinstance(after, ChangeRejection):
            continue
        # Any two majorities share a voter, because their sizes add up to more than the number of voters.
        least = (len(now.voters) // 2 + 1) + (len(after.voters) // 2 + 1)
        assert least > len(now.voter_names | after.voter_names)
        assert 1 <= len(after.voters) <= VOTERS_MAX
        assert len(after.learners) <= LEARNERS_MAX
        assert decode_configuration(encode_configuration(after)) == after
        now, steps = after, steps + 1
    assert steps > 500


def test_the_configuration_encoding_is_stable() -> None:
    payload = encode_configuration(Configuration(places("ab"), (Place("d+57", "d", "10.0.0.4", 7071),)))
    assert payload.hex() == (
        "ffffffff0801120f0a0161120161" + "1a04686f7374209f37" + "120f0a0162120162" + "1a04686f7374209f37"
        "1a160a04642b3537" + "120164" + "1a0831302e302e302e34" + "209f37"
    )
    assert is_configuration(payload)
    assert is_configuration(memoryview(payload))
    assert not is_configuration(b"")


def test_a_member_is_bound_to_the_directory_it_was_added_with() -> None:
    found = changed(THREE, AddLearner("d", "host", 7071, b"sixteen bytes of"), 57)
    assert isinstance(found, Configuration)
    assert found.place_on("d") == Place("d+57", "d", "host", 7071, directory=b"sixteen bytes of")
    assert decode_configuration(encode_configuration(found)) == found
    assert changed(THREE, AddLearner("d", "host", 7071, b"a few"), 57) is ChangeRejection.BAD_PLACE


def test_an_unknown_storage_id_is_set_once_without_changing_the_voters() -> None:
    one, other = b"sixteen bytes of", b"other bytes here"
    found = changed(THREE, Bind({"a": one, "c": other, "z": one}), 57)
    assert isinstance(found, Configuration)
    assert [(place.member, place.directory) for place in found.places] == [("a", one), ("b", b""), ("c", other)]
    assert (found.voter_names, found.learners) == (THREE.voter_names, ())
    assert decode_configuration(encode_configuration(found)) == found
    again = changed(found, Bind({"a": other, "b": other}), 58)
    assert isinstance(again, Configuration)
    assert [place.directory for place in again.places] == [one, other, other], "bound is bound"
    for nothing in ({"a": other}, {"z": one}, {}):
        assert changed(again, Bind(nothing), 59) is ChangeRejection.ALREADY_BOUND
    assert changed(THREE, Bind({"a": b"a few"}), 57) is ChangeRejection.BAD_PLACE
    assert changed(initial_configuration(places("abcdefg")), Bind({"a": one}), 57) is ChangeRejection.TOO_MANY_VOTERS, (
        "no entry has so many"
    )


def test_a_version_without_configurations_stops_at_one() -> None:
    with pytest.raises(DecodeError):
        decode_entry(5, encode_configuration(THREE))


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        MARK,
        MARK + b"\xff",
        MARK + replicated_pb2.Configuration(format_version=2).SerializeToString(),
        encode_configuration(Configuration((), places("a"))),
        encode_configuration(Configuration(places("ba"))),
        encode_configuration(Configuration(places("abcdef"))),
        encode_configuration(Configuration(places("a"), places("a", 5))),
        encode_configuration(Configuration((Place("a+5", "b", "h", 1),))),
        encode_configuration(Configuration((Place("a", "a", "h", 70_000),))),
        encode_configuration(Configuration((Place("a", "a", "h", 1, directory=b"short"),))),
    ],
)
def test_bytes_that_are_no_sound_configuration_are_refused(payload: bytes) -> None:
    with pytest.raises(ConfigurationDamaged):
        decode_configuration(payload)


def test_the_largest_configuration_decodes_and_millions_of_members_are_rejected() -> None:
    longest = [
        Place(f"{name}+{'9' * 19}", name, "\U0001f3e6" * HOST_LENGTH_MAX, 65_535, (1 << 64) - 1, directory=bytes(16))
        for name in (chr(0x1F600 + number) * NODE_LENGTH_MAX for number in range(VOTERS_MAX + LEARNERS_MAX))
    ]
    whole = Configuration(tuple(longest[:VOTERS_MAX]), tuple(longest[VOTERS_MAX:]))
    assert decode_configuration(encode_configuration(whole)) == whole
    hostile = MARK + b"\x08\x01" + b"\x12\x00" * (1 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(ConfigurationDamaged):
            decode_configuration(hostile)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 20


@pytest.mark.long
def test_any_garbage_is_refused_and_nothing_else_happens() -> None:
    chance, whole = random.Random(1), encode_configuration(FULL)
    refused = 0
    for _ in range(20_000):
        damaged = bytearray(whole)
        for _ in range(chance.randint(1, 4)):
            damaged[chance.randrange(len(damaged))] = chance.randrange(256)
        try:
            decode_configuration(bytes(damaged[: chance.choice((None, chance.randrange(len(damaged))))]))
        except ConfigurationDamaged:
            refused += 1
    assert refused > 10_000
