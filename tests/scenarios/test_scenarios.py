"""Run the state machine scenario files: blocks of commands, a line of dashes, and the expected output.

The commands of a block form one entry. `wait 5s` advances time and `show ...` queries the state; each needs a block of
its own. Lines that begin with # are comments.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from tallymq.txn.model.answers import DelayedInfo
from tallymq.txn.queries import cross_shard, lookup, resets, transactions
from tallymq.txn.queries.delayed import delayed_messages
from tallymq.txn.queries.transactions import Listed
from tests.scenarios import printer
from tests.scenarios.language import VERBS, Words, duration_ms, message_id, pair, place
from tests.support.scenario_files import DASHES, blocks
from tests.support.view import Shard

FILES = sorted(Path(__file__).parent.glob("*.txt"))


def show_transaction(shard: Shard, words: Words) -> list[str]:
    found = lookup.transaction(shard.view, message_id(words.alone[1]))
    return ["nothing"] if found is None else [*printer.half_lines(found[0]), f"  bit {found[1]}"]


def show_dead(shard: Shard, words: Words) -> list[str]:
    asked = (words.number("after", -1), words.number("limit", 100))
    letters = lookup.dead_letters(shard.view, words.alone[1], *place(words.alone[2]), *asked)
    return [printer.dead_line(letter) for letter in letters]


def show_delayed(shard: Shard, words: Words) -> list[str]:
    found = delayed_messages(shard.view, words.alone[1], (0, 1), DelayedInfo(0, 0, 0, 0, 0), 100)
    for skipped, first in enumerate(found):
        assert delayed_messages(shard.view, words.alone[1], (0, 1), first, 100) == found[skipped:]
    lines = [
        f"queue {one.queue}: record {one.record} of {one.index}.{one.batch} {printer.clock(one.due_ms)}"
        for one in found
    ]
    return lines or ["nothing"]


def show_halves(shard: Shard, words: Words) -> list[str]:
    halves = lookup.halves(shard.view, (0, 0), "doubt" in words.alone, 100)
    total = f"{lookup.in_doubt_total(shard.view)} in doubt"
    return [*(printer.half_lines(half)[0] for half in halves), total]


def show_checks(shard: Shard, words: Words) -> list[str]:
    halves = lookup.checks_due(shard.view, shard.now_ms, 100)
    return [
        *(printer.half_lines(half)[0] for half in halves),
        f"next {printer.clock(lookup.next_check_ms(shard.view))}",
    ]


def show_hold_queues(shard: Shard, words: Words) -> list[str]:
    lines = lookup.check_queues(shard.view, None, 100)
    found = []
    for line in lines:
        who = (line.producer_group, line.principal)
        assert lookup.check_queue_next_ms(shard.view, *who) == line.next_check_ms
        behind = lookup.check_queues(shard.view, who, 100)
        assert behind == lines[lines.index(line) + 1 :]
        until_ms = shard.now_ms if "due" in words.alone else 1 << 60
        due = lookup.check_queue_due(shard.view, *who, until_ms, 100)
        for first, half in enumerate(due):
            place = (half.next_check_ms, half.index, half.batch)
            assert lookup.check_queue_due(shard.view, *who, until_ms, 100, place) == due[first + 1 :]
        names = ", ".join(f"{half.index}.{half.batch}" for half in due)
        found.append(f"{'/'.join(who)} {printer.clock(line.next_check_ms)}: {names or '-'}")
    return found or ["nothing"]


def show_cross_shard(shard: Shard, words: Words) -> list[str]:
    """List the undelivered cross-shard decisions and the scheduled inquiries."""
    found = []
    for to in cross_shard.shards_with_undelivered(shard.view):
        for one in cross_shard.undelivered_decisions(shard.view, 0, to, 100):
            told, half = one.resolution, one.confirmation
            what = "commit" if told.commit else "roll back"
            found.append(f"tell {to}.{told.index}.{told.batch} of {half.index}.{half.batch}: {what}")
    for line in cross_shard.inquiry_queues(shard.view):
        found += [
            f"ask {line.shard} about {half.index}.{half.batch} {printer.clock(half.next_check_ms)}"
            for half in cross_shard.inquiries(shard.view, line.shard, 1 << 60, 100)
        ]
    return found or ["nothing"]


def show_rules(shard: Shard, words: Words) -> list[str]:
    """Show the state machine version that all members support."""
    return [str(cross_shard.recorded_version(shard.view))]


def show_unanswered(shard: Shard, words: Words) -> list[str]:
    halves = transactions.listing(shard.view, Listed.UNANSWERED, (0, 0), 100)
    total = f"{lookup.unanswered_total(shard.view)} unanswered"
    return [*(printer.half_lines(half)[0] for half in halves), total]


def show_standing(shard: Shard, words: Words) -> list[str]:
    found = lookup.transaction(shard.view, message_id(words.alone[1]))
    standing = None if found is None else lookup.standing(shard.view, *found)
    if standing is None:
        return ["nothing"]
    groups = [
        f"  {one.group} {one.stage.name}, attempts {one.attempts}, {printer.clock(one.time_ms)} {one.reason}".rstrip()
        for one in standing.groups
    ]
    return [f"offset {standing.offset} visible {printer.clock(standing.visible_ms)}", *groups]


def show_browse(shard: Shard, words: Words) -> list[str]:
    asked = (words.number("from", 0), words.number("records", 100))
    return [printer.in_flight_line(run) for run in lookup.browse(shard.view, *place(words.alone[1]), *asked)]


def show_settled(shard: Shard, words: Words) -> str:
    topic, queue = place(words.alone[1])
    settled = lookup.is_settled(shard.view, topic, words.number("id", 1), queue, words.number("deletion", 0))
    return "settled" if settled else "not settled"


def maybe(line: Callable[..., str], found: object) -> list[str]:
    return ["nothing"] if found is None else [line(found)]


SHOW: dict[str, Callable[[Shard, Words], list[str]]] = {
    "queue": lambda shard, words: maybe(printer.queue_line, lookup.queue(shard.view, *place(words.alone[1]))),
    "settled": lambda shard, words: [show_settled(shard, words)],
    "queues": lambda shard, words: [printer.queue_line(one) for one in lookup.queues(shard.view, "", 0, 100)],
    "group": lambda shard, words: maybe(
        printer.group_line, lookup.group_queue(shard.view, words.alone[1], *place(words.alone[2]))
    ),
    "groups": lambda shard, words: [str(one.info) for one in lookup.group_records(shard.view, "", 100) if one.info],
    "copies": lambda shard, words: [str(one) for one in lookup.group_records(shard.view, "", 100)],
    "topics": lambda shard, words: [str(one) for one in lookup.topics(shard.view, "", 100)],
    "nodes": lambda shard, words: [printer.node_line(one) for one in lookup.nodes(shard.view)],
    "node": lambda shard, words: maybe(printer.node_line, lookup.node(shard.view, words.alone[1])),
    "operations": lambda shard, words: [
        printer.operation_line(one)
        for one in lookup.operations(shard.view, words.number("before", 0), words.number("limit", 100))
    ],
    "operation": lambda shard, words: maybe(printer.operation_line, lookup.operation(shard.view, int(words.alone[1]))),
    "running": lambda shard, words: maybe(printer.operation_line, lookup.running_operation(shard.view)),
    "half": lambda shard, words: [
        line
        for half in [lookup.half(shard.view, *pair(words.alone[1], "."))]
        for line in (["nothing"] if half is None else printer.half_lines(half))
    ],
    "resets": lambda shard, words: (
        [
            f"{one.request_id} on {one.topic} {printer.clock(one.time_ms)}, {'finished' if finished else 'pending'}"
            for one, finished in resets.logged(shard.view, words.alone[1])
        ]
        or ["nothing"]
    ),
    "halves": show_halves,
    "checks": show_checks,
    "lines": show_hold_queues,
    "standing": show_standing,
    "cross-shard": show_cross_shard,
    "rules": show_rules,
    "unanswered": show_unanswered,
    "transaction": show_transaction,
    "message": lambda shard, words: maybe(printer.message_line, lookup.message(shard.view, message_id(words.alone[1]))),
    "dead": show_dead,
    "delayed": show_delayed,
    "browse": show_browse,
    "needed": lambda shard, words: [" ".join(map(str, lookup.needed_bodies(shard.view, 0, 100))) or "nothing"],
    "past": lambda shard, words: [
        f"below {lookup.trim_until(shard.view, *place(words.alone[1]), shard.now_ms, words.number('limit', 100))}"
    ],
    "timers": lambda shard, words: [f"next {printer.clock(lookup.next_timer_ms(shard.view))}"],
    "keys": lambda shard, words: [" ".join(sorted({chr(key[0]) for key, _ in shard.view.items()})) or "none"],
}


def run_block(shard: Shard, lines: list[str]) -> list[str]:
    """Run one block and return its output."""
    words = [Words(line, shard.now_ms) for line in lines]
    if words[0].verb == "wait":
        shard.now_ms += duration_ms(words[0].alone[0])
        return [f"now {printer.clock(shard.now_ms)}"]
    if words[0].verb == "show":
        return [line for one in words for line in SHOW[one.alone[0]](shard, one)]
    before = shard.view.items()
    results = shard.apply(*(VERBS[one.verb](one) for one in words))
    answers = [line for result in results for line in printer.result_lines(result)]
    if all(line.startswith("refused") for line in answers):
        assert shard.view.items() == before, f"{lines} was refused and changed something"
    return [f"entry {shard.index}", *answers, *map(printer.notice_line, shard.notices)]


def play(text: str) -> str:
    """Run a scenario and return its text with the actual output."""
    shard = Shard(printer.START_MS)
    written = []
    for asked, _ in blocks(text):
        commands = [line for line in asked if not line.startswith("#")]
        answers = [DASHES, *run_block(shard, commands)] if commands else []
        written.append("\n".join([*asked, *answers]))
    return "\n\n".join(written) + "\n"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_state_machine_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text(encoding="utf-8")
    answered = play(text)
    if request.config.getoption("--rewrite", default=False):
        path.write_text(answered, encoding="utf-8")
    else:
        assert answered.split("\n") == text.split("\n")


def test_there_are_scenarios_forevery_command() -> None:
    verbs = {line.split()[0] for path in FILES for line in path.read_text(encoding="utf-8").split("\n") if line}
    assert len(FILES) >= 20
    assert set(VERBS) <= verbs
