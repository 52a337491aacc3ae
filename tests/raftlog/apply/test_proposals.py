"""Proposals are batched into one entry, in order and within limits."""

from tallymq.raftlog.apply.proposals import COMMANDS_MAX, Proposals, command_bytes
from tallymq.txn.model.commands import Acknowledge, Barrier, Decide, Decision, LeasedRange, NegativeAcknowledge
from tallymq.txn.queries.apply_cost import APPLY_COST_MAX

SMALL = command_bytes(Barrier())


def test_waiting_proposals_become_one_entry_in_arrival_order() -> None:
    proposals: Proposals[int] = Proposals(1 << 20, 1 << 30)
    for caller in range(20):
        assert proposals.add(Barrier(), (b"x" * caller,), caller)
    taken = proposals.take()
    assert [proposal.waiter for proposal in taken] == list(range(20))
    assert [len(proposal.bodies[0]) for proposal in taken] == list(range(20))
    assert not proposals


def test_an_entry_stays_within_its_size_and_no_command_is_split() -> None:
    proposals: Proposals[int] = Proposals(10_000, 1 << 30)
    for caller, size in enumerate((4000, 4000, 4000, 50_000, 1)):
        proposals.add(Barrier(), (bytes(size),), caller)
    entries = []
    while proposals:
        entries.append([proposal.waiter for proposal in proposals.take()])
    assert entries == [[0, 1], [2], [3], [4]]


def test_an_entry_holds_a_limited_number_of_commands() -> None:
    proposals: Proposals[int] = Proposals(1 << 30, 1 << 30)
    for caller in range(COMMANDS_MAX + 1):
        proposals.add(Barrier(), (), caller)
    assert len(proposals.take()) == COMMANDS_MAX
    assert len(proposals.take()) == 1


def test_an_entry_of_several_commands_decides_a_limited_number_of_records() -> None:
    proposals: Proposals[int] = Proposals(1 << 30, 1 << 30)
    half = (1 << APPLY_COST_MAX // 2) - 1
    for caller, records in enumerate((half, half, 1, half << 20 | half)):
        proposals.add(Decide("g", "p", "call", (Decision(1, 0, 1, 1, records, 0),)), (), caller)
    assert [len(proposals.take()) for _ in range(2)] == [2, 2]


def test_the_apply_cost_of_a_command_counts_toward_its_entry() -> None:
    proposals: Proposals[int] = Proposals(1 << 30, 1 << 30)
    for caller in range(4):
        proposals.add(
            Decide("g", "p", "call", (Decision(caller, 0, 1, 1, 1, 0),)), (), caller, cost=APPLY_COST_MAX // 2
        )
    assert [len(proposals.take()) for _ in range(2)] == [2, 2]


def test_a_command_above_the_entry_limit_gets_its_own_entry() -> None:
    proposals: Proposals[int] = Proposals(1 << 30, 1 << 30)
    largest = Acknowledge("g", (LeasedRange("t", 0, 1, 0, 4 * APPLY_COST_MAX),))
    for caller, command in enumerate((Barrier(), largest, Barrier())):
        proposals.add(command, (), caller, cost=4 * APPLY_COST_MAX if command is largest else 1)
    assert [[one.waiter for one in proposals.take()] for _ in range(3)] == [[0], [1], [2]]


def test_what_is_in_flight_counts_until_it_is_answered() -> None:
    proposals: Proposals[int] = Proposals(10_000, 10_000)
    assert proposals.add(Barrier(), (bytes(9_000),), 1)
    assert not proposals.add(Barrier(), (bytes(9_000),), 2)
    taken = proposals.take()
    assert not proposals.add(Barrier(), (bytes(9_000),), 3)
    proposals.release(taken)
    assert proposals.held_bytes == 0
    assert proposals.add(Barrier(), (bytes(9_000),), 4)


def test_a_pending_proposal_can_be_withdrawn_and_frees_its_space() -> None:
    proposals: Proposals[int] = Proposals(SMALL, 10_000)
    for caller in range(3):
        proposals.add(Barrier(), (), caller)
    taken = proposals.take()
    assert [proposal.waiter for proposal in proposals.withdraw()] == [1, 2]
    assert proposals.held_bytes == taken[0].size == SMALL


def test_large_bit_sets_are_counted() -> None:
    decide = Decide("g", "p", "call", (Decision(1, 0, 1, 1, (1 << 80_000) - 1, 0),))
    assert command_bytes(decide) > 10_000


def test_names_and_reasons_are_counted() -> None:
    ranges = tuple(LeasedRange("t" * 255, 1, 1, 1, 1) for _ in range(1000))
    assert command_bytes(Acknowledge("g", ranges)) > 255_000
    assert command_bytes(NegativeAcknowledge("g", (), 0, "r" * 1000, False)) > 1_000


def test_each_command_of_a_joined_proposal_counts_against_an_entrys_limit() -> None:
    proposals = Proposals[str](1 << 20, 1 << 20)
    parts = [(Barrier(), ())] * (COMMANDS_MAX // 2)
    proposals.add(Barrier(), (), "alone")
    for waiter in ("first", "second"):
        proposals.add(Barrier(), (), waiter, parts=parts)
    taken = proposals.take()
    assert [proposal.waiter for proposal in taken] == ["alone", "first"]
    assert len(proposals) == len(parts)
