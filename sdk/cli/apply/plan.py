"""The plan of `tallymq apply`: its steps, and how it is shown."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from difflib import get_close_matches
from enum import IntEnum
from typing import Any

from tallymq._base.formats import duration_text, plain_text, show_rate, size_text
from tallymq.cli.apply.files import Lookalike, Options, Settings
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item
from tallymq.proto.rates import GroupRate
from tallymq.proto.refusals import Error

_SIGNS = {"create": "+", "update": "~", "remove": "-"}
_ZERO_TEXTS = {"expire-after": "never", "keep-dead-letters": "default"}
_WAY_AROUND = "Leave this change out of the files"


class Phase(IntEnum):
    """The order of the steps. A group holds a topic before it exists, and nobody may publish before both do."""

    TENANTS = 1
    GROUPS = 2
    TOPICS = 3
    STARTS = 4
    KEYS = 5
    GRANTS = 6
    REVOCATIONS = 7


@dataclass(frozen=True)
class Change:
    """A setting, a key or a grant. `old` and `new` are None where there is none. `risk` says what it can lose."""

    setting: str
    old: str | None
    new: str | None
    risk: str | None = None

    def __str__(self) -> str:
        values = " -> ".join(each for each in (self.old, self.new) if each is not None)
        return f"{self.setting}: {values}" + (f"  [needs --yes: {self.risk}]" if self.risk else "")


@dataclass(frozen=True)
class Step:
    """The changes of one object that `run` makes. `topic` is set for a group's settings on that topic."""

    phase: Phase
    action: str
    kind: str
    name: str
    changes: Sequence[Change]
    run: Callable[[], object]
    topic: str | None = None

    @property
    def title(self) -> str:
        """The object, in words."""
        return f"{self.kind} {self.name}" + (f" on {self.topic}" if self.topic else "")


@dataclass
class Plan:
    """All that one run would do. It is not run if it has any refusal."""

    cluster: str
    used_topics: set[str]
    """The topics that the files declare, or that their groups take."""
    steps: list[Step] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unnamed: dict[str, list[str]] = field(default_factory=dict)
    """The objects that only the cluster has, by kind."""
    notes: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    """The settings of those objects that can lose messages, by kind and name, unless they are among the warnings."""
    known: dict[str, set[str]] = field(default_factory=dict)
    """The names in the files or in the cluster, by kind."""
    missing: dict[str, set[str]] = field(default_factory=dict)
    """The objects that only the files have, by kind."""

    @property
    def is_risky(self) -> bool:
        """Whether a change can lose messages or access."""
        return any(change.risk for step in self.steps for change in step.changes)

    def note_names(self, kind: str, declared: Collection[str], existing: Collection[str]) -> None:
        """Record which objects of a kind there are."""
        self.known[kind] = {*declared, *existing}
        self.unnamed[kind] = sorted(set(existing).difference(declared))
        self.missing[kind] = set(declared).difference(existing)

    def add_leftovers(self, kind: str, name: str, topics: Iterable[str], texts: Iterable[str]) -> None:
        """Report an object's settings that lose messages on `topics`, and that no file names."""
        if self.used_topics.isdisjoint(topics):
            # It may well belong to another team, whose settings must not be warnings in every run of this one.
            self.notes[kind, name] = [*texts]
        else:
            self.warnings += texts

    def warn_if_new(self, lookalike: Lookalike) -> None:
        """Warn of a name that may be misspelled. Once the object exists, its name counts as intended."""
        if lookalike.name in self.missing[lookalike.kind]:
            self.warnings += [
                f"{lookalike.path} declares a new {lookalike.kind} {lookalike.name}. Is it meant to override {near}?"
                for near in get_close_matches(lookalike.name, lookalike.earlier_names, n=1, cutoff=0.8)
            ]

    def warn_if_unknown(self, subject: str, kind: str, pattern: str) -> None:
        """Warn if no object of a kind has this name, or this prefix before a `*`."""
        known = self.known[kind]
        if pattern not in known and not (
            pattern.endswith("*") and any(each.startswith(pattern[:-1]) for each in known)
        ):
            advice = "".join(f" Is {each} meant?" for each in get_close_matches(pattern, known, n=1))
            self.warnings.append(f"{subject} names the {kind} {pattern}, which nothing declares.{advice}")

    @contextmanager
    def trying(self, title: str, way_around: str = _WAY_AROUND) -> Iterator[None]:
        """Record the server's refusal of a dry run, so that one plan shows all of them. See `hint_of`."""
        try:
            yield
        except Failure as failure:
            is_too_new = failure.name in ("UNIMPLEMENTED", Error.UPGRADE_UNFINISHED)
            if failure.exit not in (Exit.REFUSED, Exit.USAGE) and not is_too_new:
                raise
            self.refusals.append(f"{title}: {failure.message} {hint_of(failure, way_around)}".rstrip())

    def lines(self) -> Iterator[str]:
        """Yield the plan for people."""
        for step in self.steps:
            yield plain_text(f"{_SIGNS[step.action]} {step.title}")
            yield from (plain_text(f"    {change}") for change in step.changes)
        for kind, names in self.unnamed.items():
            for name in names:
                yield plain_text(f"? {kind} {name} is in no file, and stays")
                yield from (plain_text(f"    {note}") for note in self.notes.get((kind, name), ()))
        yield from (plain_text(f"Warning: {each}") for each in self.warnings)
        yield from (plain_text(f"Refused: {each}") for each in self.refusals)

    def item(self, done_count: int) -> Item:
        """Return the plan as `-o json` prints it."""
        steps = [
            {"action": step.action, "kind": step.kind, "name": step.name, "topic": step.topic}
            | {"changes": [*map(asdict, step.changes)], "done": number < done_count}
            for number, step in enumerate(self.steps)
        ]
        unnamed = [
            {"kind": kind, "name": name, "notes": self.notes.get((kind, name), [])}
            for kind, names in self.unnamed.items()
            for name in names
        ]
        findings = {"unnamed": unnamed, "warnings": self.warnings, "refusals": self.refusals}
        return {"cluster": self.cluster, "steps": steps, "needs_yes": self.is_risky, **findings}


def hint_of(failure: Failure, way_around: str = _WAY_AROUND) -> str:
    """Return a failure's hint. If the step must wait for an upgrade, advise `way_around` instead."""
    if failure.name != Error.UPGRADE_UNFINISHED:
        return failure.hint
    # The server advises to finish a held upgrade. That cannot be undone, and no deployment should prompt it.
    return f"{way_around} until the upgrade is finished; `tallymq cluster health` shows its state."


def differing(wanted: Settings, current: Settings | None) -> Settings:
    """Return the wanted settings that an object lacks. `current` is None if the object does not exist."""
    return {name: value for name, value in wanted.items() if current is None or current[name] != value}


def changes_of(
    options: Options, changed: Settings, current: Settings | None, risks: Mapping[str, str] | None = None
) -> list[Change]:
    """Describe changed settings in the words of their options. `risks` says what some of them can lose."""
    changes = []
    for key, option in options.items():
        if (name := str(option.name)) in changed:
            old = None if current is None else _text(key, option.metavar, current[name])
            new = _text(key, option.metavar, changed[name])
            if current is not None and old == new:
                # Rounding hides the difference.
                old = str(current[name])
                new = str(changed[name])
            changes.append(Change(key, old, new, (risks or {}).get(name)))
    return changes


def _text(key: str, metavar: str | None, value: Any) -> str:  # noqa: ANN401 - from click
    if isinstance(value, GroupRate):
        return show_rate(*value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str):
        return value or "none"
    if value == 0:
        return _ZERO_TEXTS.get(key, "no limit")
    return {"DURATION": duration_text, "SIZE": size_text}.get(metavar or "", "{:,}".format)(value)
