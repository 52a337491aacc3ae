"""A form that changes numbers in two steps. Only edited fields count, and the plan shows them as they were read."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from tallymq._base.formats import duration_text, show_rate, size_text
from tallymq._shared.impacts import Impact
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.visit import Done, Field, Prompt, Visit, invalid

NO_LIMIT = "no limit"


class Kind(NamedTuple):
    """How a number is read and shown. `unit` follows its exact value, where `show` rounds."""

    parse: Callable[[str], int]
    show: Callable[[int], str]
    unit: str = ""

    def exact(self, value: int) -> str:
        """Return a value for a plan."""
        text = self.show(value)
        with suppress(parsing.ParseError):
            if not self.unit or self.parse(text) == value:
                return text
        return f"{text} ({value:,} {self.unit})"


def _limit(parse: Callable[[str], int], show: Callable[[int], str], unit: str = "") -> Kind:
    """Return the kind of a limit, which 0 removes."""
    return Kind(
        lambda text: 0 if text.lower() in ("", "off", "none", NO_LIMIT) else parse(text),
        lambda value: show(value) if value else NO_LIMIT,
        unit,
    )


DURATION = Kind(parsing.duration, duration_text, "ms")
SIZE_LIMIT = _limit(parsing.size, size_text, "bytes")
BYTE_RATE_LIMIT = _limit(parsing.byte_rate, size_text, "bytes")
RATE_LIMIT = _limit(parsing.rate, show_rate)
COUNT_LIMIT = _limit(lambda text: parsing.count(text, 2**31 - 1), "{:,}".format)


@dataclass(frozen=True)
class Setting:
    """A field of the form. `attribute` is its name in the request, and `value` what is stored now."""

    name: str
    label: str
    attribute: str
    kind: Kind
    value: int
    help: str = ""
    choices: Mapping[str, str] = field(default_factory=dict)

    @property
    def input(self) -> Field:
        """The field with the stored value. It is empty for no limit."""
        text = self.kind.show(self.value)
        return Field(self.name, self.label, "" if text == NO_LIMIT else text, self.help, choices=self.choices)


@dataclass(frozen=True)
class SettingsForm:
    """The settings of one object, as they are stored now."""

    visit: Visit
    title: str
    back: str
    settings: Sequence[Setting]

    @property
    def labels(self) -> dict[str, str]:
        """The label of each attribute."""
        return {each.attribute: each.label for each in self.settings}

    @property
    def shown(self) -> dict[str, object]:
        """The hidden fields by which `Visit.is_edited` knows what the form has shown."""
        return {f"was_{each.name}": each.input.value for each in self.settings}

    def first_step(self) -> Prompt:
        """Return the form whose button asks for the plan."""
        fields = [each.input for each in self.settings]
        hidden = self.visit.kept("name") | self.shown
        return Prompt(self.title, "Show the plan", self.back, fields=fields, hidden=hidden, is_preview=True)

    def changes(self) -> dict[str, int]:
        """Return the new value of each attribute that the operator has edited. Raises Refused."""
        edited = [each for each in self.settings if self.visit.is_edited(each.name)]
        values = [(each, self._read(each)) for each in edited]
        return {each.attribute: value for each, value in values if value != each.value}

    def second_step(
        self, remarks: Sequence[str] = (), warnings: Sequence[str] = (), *, is_destructive: bool = False
    ) -> Prompt | Done:
        """Return the plan, which holds as long as nobody else changes the settings that it changes."""
        changes = self.changes()
        if not changes:
            return Done(self.back, "Nothing was changed: the settings have these values already.", "warn")
        changed = [each for each in self.settings if each.attribute in changes]
        plan = [
            f"{each.label} changes from {each.kind.exact(each.value)} to {each.kind.exact(changes[each.attribute])}."
            for each in changed
        ]
        hidden = self.visit.kept("name", "preview", *(each.name for each in changed))
        return Prompt(
            self.title,
            "Apply",
            self.back,
            [*plan, *remarks],
            hidden=hidden,
            is_destructive=is_destructive,
            warnings=warnings,
            impact=Impact(plan),
        )

    def _read(self, setting: Setting) -> int:
        try:
            return setting.kind.parse(self.visit.text(setting.name))
        except parsing.ParseError as error:
            raise invalid(f"{setting.label}: {error}") from None
