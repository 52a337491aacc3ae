"""The largest commands that clients may send are applied and read back after a restart, and stop no shard."""

from pathlib import Path

import pytest

from tallymq.raftlog.transport.codec import HEADER_BYTES_MAX, encode_entry
from tallymq.txn.model.commands import Command, Decide, Decision
from tallymq.txn.model.outcomes import Decided, Rejection
from tests.raftlog.node.traffic import running, settings_for

RECORDS = 16_384


@pytest.mark.long
async def test_a_decision_of_the_last_records_of_a_thousand_batches_is_answered(tmp_path: Path) -> None:
    last, before = 1 << RECORDS - 1, 1 << RECORDS - 2
    decide = Decide("g", "p", "call", tuple(Decision(index, 0, 1, 1, last, before) for index in range(1_024)))
    assert header_bytes(decide) > 4 << 20
    async with running(settings_for(tmp_path)) as host:
        decided = await host.shards[0].propose(decide)
        assert isinstance(decided, Decided)
        assert {outcome.refusal for outcome in decided.outcomes} == {Rejection.HANDLE_EXPIRED}
    async with running(settings_for(tmp_path)) as host:
        assert host.shards[0].health == "ok"
        assert isinstance(await host.shards[0].propose(decide), Decided)


def header_bytes(command: Command) -> int:
    return len(encode_entry(1, [(command, ())])[0])


def test_no_entry_is_written_that_could_not_be_read_back() -> None:
    wide = (1 << 8 * HEADER_BYTES_MAX) - 1
    with pytest.raises(ValueError, match="header"):
        encode_entry(1, [(Decide("g", "p", "call", (Decision(1, 0, 1, 1, wide, 0),)), ())])
