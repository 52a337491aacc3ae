"""What a page is given, and what it returns. A `Page` shows something; an `Action` asks, and then changes something."""

import copy
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple
from urllib.parse import urlencode

from tallymq._shared.deletions import Deletion
from tallymq._shared.impacts import Impact
from tallymq.proto.parsing import ParseError, count
from tallymq.service.core.access import policy
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.access.users import AuthStatus
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.txn.model.access import AuthMode, UserState

ROWS = 50
"""The rows of a paged table."""


def url(path: str, /, **query: object) -> str:
    """Return the address of a route. Names go in the query, where any text is safe; empty values are left out."""
    given = {name: each.hex() if isinstance(each, bytes) else each for name, each in query.items()}
    text = urlencode({name: each for name, each in given.items() if each not in ("", None)})
    return (f"/console/{path}" if path else "/") + (f"?{text}" if text else "")


def invalid(message: str) -> Refused:
    """Return the error for something that the user has typed."""
    return Refused(Error.MALFORMED_REQUEST, message=message, hint="Correct it and try again.")


class Visit:
    """One request of an identified caller. `arguments` has the query and the form together."""

    def __init__(self, core: Core, status: AuthStatus, arguments: Mapping[str, str]) -> None:
        self.core = core
        self.principal: Principal = status.caller
        self.arguments = arguments
        self.admin = Admin(core, core.forwarding.call)
        """The calls of proto/admin.proto, for the whole cluster."""
        self._policy = policy.Policy(status.mode, {status.caller.name: UserState(grants=status.grants)})

    def admin_at(self, node: str) -> Admin:
        """Return the calls of proto/admin.proto as one node answers them."""
        return Admin(self.core, self.core.forwarding.at(node))

    def may(self, action: str, kind: policy.Kind = "cluster", name: str = "") -> bool:
        """Return whether to offer something, by the lowercase name of a `policy.Action`. The core still decides."""
        wanted, mode = policy.Action[action.upper()], self._policy.mode
        is_checked = mode is AuthMode.ENFORCING or (mode is AuthMode.AUDIT_ONLY and action == "manage_access")
        return not is_checked or self._policy.allows(self.principal.name, wanted, policy.Resource(kind, name))

    def text(self, name: str) -> str:
        """Return an argument without surrounding blanks, or ""."""
        return self.arguments.get(name, "").strip()

    def kept(self, *names: str) -> dict[str, str]:
        """Return some arguments, to pass them on in a link or a form."""
        return {name: self.text(name) for name in names}

    def without(self, *names: str) -> Visit:
        """Return this visit as if it lacked some arguments."""
        other = copy.copy(self)
        other.arguments = {name: value for name, value in self.arguments.items() if name not in names}
        return other

    def is_edited(self, name: str) -> bool:
        """Return whether a form has sent a field with another value than it showed, which is in `was_NAME`."""
        return name in self.arguments and self.text(name) != self.arguments.get(f"was_{name}")

    def confirm_name(self, name: str) -> None:
        """Raise Refused unless the user has typed the name into the field of `deletion_prompt`."""
        if self.text("confirm") != name:
            raise invalid(f"Nothing was changed: the name that you typed is not {name}.")

    def parsed[Value](self, name: str, parse: Callable[[str], Value], default: Value) -> Value:
        """Return an argument as a parser of `tallymq.proto.parsing` reads it, or `default` if it is empty."""
        try:
            return parse(self.text(name)) if self.text(name) else default
        except ParseError as error:
            raise invalid(f"{_label(name)}: {error}") from None
        except ValueError:
            raise invalid(f"{_label(name)}: the number is too long.") from None

    def number(self, name: str, *, most: int = 2**31 - 1) -> int:
        """Return a whole number from 0 to `most`, which may have thousands separators."""
        return self.parsed(name, lambda text: count(text, most), 0)


def _label(name: str) -> str:
    return name.replace("_", " ").capitalize()


class View(NamedTuple):
    """A template and its values. It also gets `visit`."""

    template: str
    values: Mapping[str, Any]


class Done(NamedTuple):
    """Sends the browser to another page, which shows `message` once."""

    to: str
    message: str = ""
    tone: Literal["good", "warn"] = "good"
    """It is "good" only if all that was asked for has happened."""


class Download(NamedTuple):
    """A file for the browser to save."""

    name: str
    content: bytes


Result = View | Done | Download


@dataclass(frozen=True)
class Field:
    """An input of a form."""

    name: str
    label: str
    value: object = ""
    help: str = ""
    kind: Literal["text", "textarea", "checkbox"] = "text"
    choices: Mapping[str, str] = field(default_factory=dict)
    """Makes it a list to choose from: the label of each value."""
    required: bool = False


@dataclass(frozen=True)
class Prompt:
    """The form of an action, with its plan."""

    title: str
    button: str
    back: str
    """Where Cancel leads. The page from which the action was opened takes its place, also in the action's `Done`."""
    plan: Sequence[str] = ()
    fields: Sequence[Field] = ()
    hidden: Mapping[str, object] = field(default_factory=dict)
    is_destructive: bool = False
    is_preview: bool = False
    """True for a first step, whose button only asks for the plan."""
    warnings: Sequence[str] = ()
    impact: Impact = field(default_factory=Impact)
    """If its basis changes or a count grows before the form is sent, a new plan is shown."""


def deletion_prompt(visit: Visit, kind: str, name: str, back: str, deletion: Deletion) -> Prompt:
    """Return the form of a deletion, which the user confirms by typing the name."""
    fields = [Field("confirm", f"Type {name} to confirm", required=True)]
    title = f"Delete {name}"
    hidden = visit.kept("name")
    return Prompt(
        title, f"Delete {kind}", back, deletion.lines, fields, hidden, is_destructive=True, impact=deletion.impact
    )


@dataclass(frozen=True)
class Page:
    """A route for GET. `section` is the path of its entry in the navigation."""

    path: str
    section: str
    show: Callable[[Visit], Awaitable[Result]]
    filters: tuple[str, ...] = ()
    """The fields of its form. If the page fails with them, it is shown without them, under the error."""


@dataclass(frozen=True)
class Action:
    """A route whose GET shows a form, and whose POST carries it out. After an error the form is shown again.

    A POST calls `ask` too, before `run`. `ask` returns `Done` if nothing is left to do.
    """

    path: str
    section: str
    ask: Callable[[Visit], Awaitable[Prompt | Done]]
    run: Callable[[Visit], Awaitable[Result]]
