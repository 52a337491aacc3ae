"""Ends PostgreSQL's local settings at a commit that the guard has replaced by a savepoint.

PostgreSQL does not reveal the value that a local setting hides, so that value is read before the setting changes.
"""

import itertools
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from tallymq._base.flows import Flow
from tallymq._db.guard.control import Part
from tallymq._db.guard.savepoints import Savepoints
from tallymq._db.lexer import code_of, code_start
from tallymq._db.steps import Statement, text

_FLAGS = re.IGNORECASE | re.VERBOSE | re.DOTALL
_SET = re.compile(
    r"""(?: SET\s+(?P<local>LOCAL\s+)? | RESET\s+ ) (?:SESSION\s+)?
    (?!TRANSACTION\b|CONSTRAINTS\b) (?P<name>[\w."]+)""",
    _FLAGS,
)
_SET_CONFIG = re.compile(
    r"""\bset_config\s*\(\s* (?: '(?P<name>[\w.]+)'\s*, )?
    (?: (?: '[^']*+' | \([^()]*+\) | [^'()] )*? \b(?P<local>true|false) '?\s*\) )?""",
    _FLAGS,
)
_PARAMETER = re.compile(r"%% | (?: %(?:\((?P<key>\w+)\))?[sbt] | \$(?P<number>\d+) ) (?: ::\w+ )?", _FLAGS)
_SETTING_NAMES = {
    "time": "timezone",
    "schema": "search_path",
    "names": "client_encoding",
    "xml": "xmloption",
    "authorization": "session_authorization",
}
_COMPUTED = "set_config()"
"""Stands for the name of a setting if the statement computes the name or the scope."""
_DURABILITY = "synchronous_commit"
_DURABILITIES = ("off", "local", "remote_write", "on", "remote_apply")
"""From the weakest to the strongest."""
_SAVEPOINT = "SAVEPOINT tallymq_setting"


class _Change(NamedTuple):
    name: str
    is_local: bool
    previous: str | None


class LocalSettings:
    """The settings that the application has changed since its last commit or rollback."""

    def __init__(self, execute: Callable[[Statement], object], *, has_queried: bool) -> None:
        self._execute = execute
        self._has_queried = has_queried
        """Whether the transaction has taken its snapshot. Until it has, the client must run no query, because the
        application could then no longer choose the isolation level.
        """
        self._changes: list[_Change] = []
        self.savepoints = Savepoints.over(self._changes)
        self._durabilities: set[str | None] = set()
        """The local `synchronous_commit` of each commit so far. None stands for the session's value."""
        self.outlasts_commit = False
        """Whether a commit could not end a setting, and the application has not set it again."""

    def note(self, parts: list[Part], parameters: object) -> Flow[bool]:
        """Record statements before they run. Return whether they only change settings and control the transaction."""
        texts = [part.text for part in parts]
        # A saga's statement restores the lock timeout that it lowers: see `_inbox.bound`.
        has_call = any("set_config" in each.lower() and "'tallymq.lock_timeout'" not in each for each in texts)
        only_sets = True
        for part, sql in zip(parts, _with_parameters(texts, parameters) if has_call else texts, strict=True):
            if setting := _SET.match(sql, code_start("postgresql", sql)):
                name = setting["name"].replace('"', "").lower()
                yield from self._note_change(_SETTING_NAMES.get(name, name), is_local=bool(setting["local"]))
            elif has_call and "set_config" in code_of("postgresql", sql).lower():
                self._has_queried = True
                for call in _SET_CONFIG.finditer(sql):
                    name = call["name"].lower() if call["name"] and call["local"] else _COMPUTED
                    yield from self._note_change(name, is_local=(call["local"] or "true").lower() == "true")
            elif not part.name:
                self._has_queried = True
                only_sets = False
        return only_sets

    def _note_change(self, name: str, *, is_local: bool) -> Flow[None]:
        self.outlasts_commit &= name != _COMPUTED
        hidden = self._hidden()
        if is_local and name not in hidden:
            previous = None if name == _COMPUTED else (yield from self._read(name))
            self._changes.append(_Change(name, is_local, previous))
        elif not is_local and (name in hidden or name == "all"):
            self._changes.append(_Change(name, is_local, None))

    def _hidden(self) -> dict[str, str | None]:
        """Return, for each local setting, the value that a commit brings back."""
        hidden: dict[str, str | None] = {}
        for change in self._changes:
            if change.is_local:
                hidden[change.name] = change.previous
            elif change.name == "all":
                hidden = {name: value for name, value in hidden.items() if name == "role"}
            else:
                hidden.pop(change.name, None)
        return hidden

    def _read(self, name: str) -> Flow[str | None]:
        """Return a setting's current value.

        SHOW takes no snapshot, but fails for a custom setting (a name with a dot) that was never set. RESET defines
        such a setting, even if it is rolled back.
        """
        query = Statement(f'SHOW "{name}"')
        if "." in name and self._has_queried:
            query = Statement("SELECT current_setting(?, true)", [name])
        elif "." in name:
            for sql in (_SAVEPOINT, f'RESET "{name}"', f"ROLLBACK TO {_SAVEPOINT}", f"RELEASE {_SAVEPOINT}"):
                yield self._execute(Statement(sql))
        value = (yield self._execute(query)).rows[0][0]
        return None if value is None else text(value)

    def forget(self) -> None:
        """Record that the local settings have ended."""
        self._changes.clear()
        self.savepoints.reset()

    def end(self, *, has_work: bool) -> Flow[list[Statement]]:
        """Record a commit, and return the statements that end the local settings."""
        yield from self._note_durability(has_work=has_work)
        hidden = self._hidden()
        self.forget()
        self.outlasts_commit |= _COMPUTED in hidden
        return [_set_local(name, hidden[name]) for name in reversed(hidden) if name != _COMPUTED]

    def _note_durability(self, *, has_work: bool) -> Flow[None]:
        if _DURABILITY in self._hidden():
            self._durabilities.add((yield from self._read(_DURABILITY)))
        elif has_work:
            self._durabilities.add(None)

    def apply_durability(self, *, has_work: bool) -> Flow[None]:
        """Make the real COMMIT as durable as the most durable of the commits that it stands for."""
        if not self._durabilities:
            return
        yield from self._note_durability(has_work=has_work)
        if any(self._durabilities):
            usual = self._hidden().get(_DURABILITY) or (yield from self._read(_DURABILITY))
            strongest = max((each or usual for each in self._durabilities), key=_DURABILITIES.index)
            yield self._execute(_set_local(_DURABILITY, strongest))


def _set_local(name: str, value: str | None) -> Statement:
    return Statement("SELECT set_config(?, ?, true)", [name, value])


def _with_parameters(texts: list[str], parameters: Any) -> list[str]:
    """Write the parameters that may be a setting's name or scope into statements, which are only read, never run."""
    positions = itertools.count()

    def literal(mark: re.Match[str]) -> str:
        if mark[0] == "%%":
            return mark[0]
        try:
            value = parameters[mark["key"] or (int(mark["number"]) - 1 if mark["number"] else next(positions))]
        except LookupError, TypeError:
            return mark[0]
        if isinstance(value, bool):
            return str(value)
        return "'" + value + "'" if isinstance(value, str) and re.fullmatch(r"[\w.]+", value) else "NULL"

    return [_PARAMETER.sub(literal, each) for each in texts]
