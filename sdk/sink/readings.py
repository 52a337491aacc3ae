"""Chooses between two meanings of a value by the sink's options, and logs where the user has not chosen."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import tzinfo
from typing import NamedTuple

from tallymq.sink.session import Session

log = logging.getLogger("tallymq.sink")

CHOOSE = "Pass --reading 0.3 or --reading 0.4 to choose. They are also named database (0.3) and portable (0.4)"
READING_OF_RELEASE = {"0.3": "database", "0.4": "portable"}
"""`--reading` also accepts the number of the release that introduced a reading."""


class Ambiguity(NamedTuple):
    """A kind of value that releases 0.3.0 and 0.4.0 store differently. `{zone}` is the server's zone."""

    value: str
    new: str
    old: str
    is_about_zones: bool = False

    def described(self, session: Session) -> str:
        """Return both readings. The log never has the value itself."""
        return f"{self.value} is {self.new}, as in 0.4.0; in 0.3.0 it was {self.old}".format(zone=session.zone_name)


LOCAL_TIME = Ambiguity("a time without an offset", "read in UTC", "read in the server's zone, {zone}", True)
HIDDEN_TIME = LOCAL_TIME._replace(new="read in UTC, in which its statements and their defaults then run")
DROPPED_OFFSET = Ambiguity("a time with an offset", "converted to UTC", "stored as written, without the offset", True)
CONVERTED_OFFSET = DROPPED_OFFSET._replace(old="converted to the server's zone, {zone}")
CONVERTED_DAY = CONVERTED_OFFSET._replace(new="stored as the day that is written")
INTERVAL_SIGN = Ambiguity("an interval's leading minus", "applied to the first part", "applied to all parts")
DAYS_SIGN = Ambiguity("the minus of an interval such as -1 2:00", "applied to all parts", "applied to the days")
DOCUMENT = Ambiguity("a string", "stored as a JSON string", "taken as the text of a JSON document")
FLAG = Ambiguity("a boolean", "stored as true or false", "stored as 1 or 0")
FLAG_WORD = Ambiguity("a word such as yes or false", "stored as 1 or 0", "stored as written")


@dataclass(frozen=True, slots=True)
class ValueOptions:
    """What the command line says about the meaning of values."""

    zone: tzinfo | None = None
    """The zone of columns and values that have none. None is UTC, but leaves dates and SQLite's text as written."""
    units: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """What a number for a time counts, by `Field.key`. The empty key is for all other fields."""
    base64: frozenset[str] = frozenset()
    """The keys of the fields that hold base64."""
    reading: str | None = None
    """What decides an Ambiguity: "database" for the server's rules and settings, "portable" for the sink's own."""


@dataclass(slots=True)
class Reader:
    """The context in which the values of one batch are converted. `of` narrows it to one parameter."""

    options: ValueOptions
    session: Session
    logged: set[tuple[str, object]] = dataclasses.field(default_factory=set)
    """The subjects and remarks that the sink has logged. The statements and the tables' columns bound its size."""
    is_fallback: bool = False
    """Whether the database has refused the portable reading of the message's documents and flags."""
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
            self._unambiguous = replace(self, options=replace(self.options, reading="portable"))
        return self._unambiguous

    @property
    def unit(self) -> str | None:
        """What the field's number counts. With any unit, a number for a date counts days."""
        return self.options.units.get(self.key) or self.options.units.get("")

    def prefers_old(self, ambiguity: Ambiguity) -> bool:
        """Return whether a value of this kind gets the database's reading."""
        if ambiguity.is_about_zones and self.options.zone:
            return False
        if self.options.reading:
            return self.options.reading == "database"
        if self._is_first(ambiguity):
            log.error("%s: %s. %s", self.subject, ambiguity.described(self.session), CHOOSE)
        return self.is_fallback and not ambiguity.is_about_zones

    def warn_once(self, remark: str) -> None:
        """Log a warning about the field, once."""
        if self._is_first(remark):
            log.warning("%s: %s", self.subject, remark)

    def _is_first(self, remark: object) -> bool:
        is_first = (self.subject, remark) not in self.logged
        self.logged.add((self.subject, remark))
        return is_first
