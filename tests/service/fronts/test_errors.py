"""The error table is complete, stable and the same for every kind of call."""

from pathlib import Path

import grpc

from tallymq.proto.broker_logic.encoding import to_message
from tallymq.proto.refusals import BY_CODE, BY_NAME, REFUSALS, Error
from tallymq.raftlog import errors as raftlog_errors
from tallymq.service.core.errors import Refused, errors_page, from_exception, from_outcome
from tallymq.service.fronts.grpc.status import to_status
from tallymq.txn.model.outcomes import Rejection
from tests.support.tables import for_each

ROOT = Path(__file__).resolve().parents[3]


def test_every_state_machine_error_has_a_row_and_is_definite() -> None:
    for refusal in Rejection:
        assert from_outcome(refusal).row.definite
        assert BY_NAME[refusal.value].code.startswith(
            ("TMQ-TXN-", "TMQ-AUTH-", "TMQ-WEBHOOK-", "TMQ-MQTT-", "TMQ-RECOVERY-", "TMQ-SCALING-", "TMQ-MIRROR-")
        )


def test_names_and_codes_are_unique_and_codes_ascend_within_a_category() -> None:
    assert len(BY_NAME) == len(BY_CODE) == len(REFUSALS)
    assert list(Error.__members__) == list(Error) == [row.name for row in REFUSALS]
    numbers: dict[str, int] = {}
    for refusal in REFUSALS:
        _, room, number = refusal.code.split("-")
        numbers[room] = numbers.get(room, 0) + 1
        assert int(number) == numbers[room]
        assert refusal.status in {code.name for code in grpc.StatusCode}
        assert refusal.message.endswith(".")
        assert refusal.hint.endswith(".")


@for_each(REFUSALS)
def test_an_error_is_the_same_on_a_stream_and_on_a_unary_call(refusal) -> None:
    refused = Refused(Error[refusal.name], "a test", "127.0.0.1:1")
    message, status = to_message(refused), to_status(refused)
    assert (message.name, message.code, message.definite) == (refusal.name, refusal.code, refusal.definite)
    assert message.message == status.message
    assert status.code == grpc.StatusCode[refusal.status].value[0]


def test_an_error_of_ours_is_internal_and_never_definite() -> None:
    refused = from_exception(ZeroDivisionError())
    assert (refused.name, refused.row.definite) == ("INTERNAL_ERROR", False)


def test_log_errors_keep_their_definite_flag() -> None:
    assert from_exception(raftlog_errors.OutcomeUnknown()).row.definite is False
    assert from_exception(raftlog_errors.Overloaded()).row.definite is True


def test_the_page_about_the_errors_is_fresh() -> None:
    assert (ROOT / "docs/errors.md").read_text(encoding="utf-8") == errors_page()
