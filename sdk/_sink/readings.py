"""Chooses between two meanings of a value by the sink's options, and refuses to guess."""

import dataclasses
import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import tzinfo

from tallymq._sink.column_types import Unfit
from tallymq._sink.session import Session

log = logging.getLogger("tallymq.sink")


@dataclass(frozen=True, slots=True)
class ValueOptions:
    """What the command line says about the meaning of values."""

    zone: tzinfo | None = None
    """The zone of columns and values that have none. None is UTC, but leaves dates and SQLite's text as written."""
    units: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """What a number for a time counts, by `Field.key`. The empty key is for all other fields."""
    base64: frozenset[str] = frozenset()
    """The keys of the fields that hold base64."""
    reading: str = "portable"
    """What decides between two meanings: "database" for the server's rules, "portable" for the sink's own."""
    assumes_utc: bool = False
    """Whether the user has said that a time without an offset is in UTC, even on a server in another zone."""


@dataclass(slots=True)
class Reader:
    """The context in which the values of one batch are converted. `of` narrows it to one parameter."""

    options: ValueOptions
    session: Session
    logged: set[tuple[str, str]] = dataclasses.field(default_factory=set)
    """The subjects and remarks that the sink has logged. The statements and the tables' columns bound its size."""
    key: str = ""
    subject: str = ""
    _unambiguous: Reader | None = dataclasses.field(default=None, init=False)
    _narrowed: dict[tuple[str, str], Reader] = dataclasses.field(default_factory=dict, init=False)

    def of(self, key: str, place: str) -> Reader:
        """Return the reader for the field with this key. `place` is its table and column, or empty."""
        if (key, place) not in self._narrowed:
            subject = f"Column {place}" if place else f"Field {key}"
            self._narrowed[key, place] = replace(self, key=key, subject=subject)
        return self._narrowed[key, place]

    def unambiguous(self) -> Reader:
        """Return a reader for a value that has only the portable reading."""
        if self._unambiguous is None:
            self._unambiguous = replace(self, options=replace(self.options, reading="portable", assumes_utc=True))
        return self._unambiguous

    @property
    def unit(self) -> str | None:
        """What the field's number counts. With any unit, a number for a date counts days."""
        return self.options.units.get(self.key) or self.options.units.get("")

    @property
    def follows_database(self) -> bool:
        """Whether a value gets the database's reading."""
        return self.options.reading == "database"

    @property
    def follows_server_zone(self) -> bool:
        """Whether the server's rules for zones apply. --time-zone overrides them."""
        return self.follows_database and not self.options.zone

    def is_in_server_zone(self) -> bool:
        """Return whether a time without an offset is left to a server outside UTC. Raises Unfit if no option tells."""
        self.require_known_zone()
        return self.follows_server_zone and not self.session.is_utc

    def require_known_zone(self) -> None:
        """Raise Unfit if a time without an offset has two meanings, and no option chooses one."""
        if not (self.options.zone or self.options.assumes_utc or self.follows_database or self.session.is_utc):
            raise Unfit(
                f"has no offset, and may be in UTC or in the server's zone, {self.session.zone_name}. Pass --time-zone"
            )

    def require_database(self, problem: str, effect: str) -> None:
        """Raise Unfit for a value whose meaning only the database's own rule would choose, unless the user wants it."""
        if not self.follows_database:
            raise Unfit(f"{problem}. With --reading database, {effect}")

    def warn_once(self, remark: str) -> None:
        """Log a warning about the field, once."""
        if (self.subject, remark) not in self.logged:
            self.logged.add((self.subject, remark))
            log.warning("%s: %s", self.subject, remark)
