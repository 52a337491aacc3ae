"""Reads the files of `tallymq apply`. A table's keys and values are the options of the command that creates its object.

So the commands' own parameters name and parse them, and a setting is known here by its parameter's name.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click

from tallymq._base.records import check_name
from tallymq.admin import Grant
from tallymq.admin.access import ROLES
from tallymq.cli import acl, group, tenant, topic, user, values
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.exceptions import TallyError
from tallymq.proto.access_keys import KEY_ID
from tallymq.proto.config_text import plain_key, read_toml
from tallymq.proto.parsing import ParseError

type Settings = dict[str, Any]
type Options = Mapping[str, click.Option]

KEYS_MAX = 2
_QUOTES_HINT = 'A name with a dot or a slash needs quotes, as in [topics."orders.eu"].'
_KEY = re.compile(rf"({KEY_ID.pattern})(?:{user.HASH_MARK}([0-9a-fA-F]{{64}}))?")


def _options_of(command: click.Command, *, without: Collection[str] = ()) -> dict[str, click.Option]:
    options = (each for each in command.params if isinstance(each, click.Option) and not each.hidden)
    return {each.opts[0].removeprefix("--"): each for each in options if each.name not in without}


TENANT_OPTIONS = _options_of(tenant.create)
TOPIC_OPTIONS = _options_of(topic.create) | {"max-rate": _options_of(topic.update)["max-rate"]}
GROUP_OPTIONS = _options_of(group.create, without=("topic", "paused", "tags", "where"))
GROUP_TOPIC_OPTIONS = _options_of(group.create, without=("topic", "paused", "expires_after_ms", "dead_letters_kept_ms"))
USER_OPTIONS = _options_of(tenant.user_quota, without=("groups",)) | _options_of(user.create, without=("signing",))
_GRANT_OPTIONS = _options_of(acl.grant)


@dataclass(frozen=True)
class Lookalike:
    """A name that a later file adds. If it is nearly one of an earlier file, it may be a misspelled override."""

    path: Path
    kind: str
    name: str
    earlier_names: Sequence[str]


@dataclass(frozen=True)
class Start:
    """Where a group begins on a topic that is new to it: `like` another group, or else `at` "earliest" or "latest"."""

    like: str = ""
    at: str = ""


@dataclass
class Declared:
    """The settings of each object, by name.

    A group may also have `topics`, with its settings on each, and perhaps a `start`. A user has `grants`, and `keys`:
    the hash of each key by its id, or "" for a key that must exist already.
    """

    cluster: str = ""
    tenants: dict[str, Settings] = field(default_factory=dict)
    topics: dict[str, Settings] = field(default_factory=dict)
    groups: dict[str, Settings] = field(default_factory=dict)
    users: dict[str, Settings] = field(default_factory=dict)
    lookalikes: list[Lookalike] = field(default_factory=list)

    @property
    def used_topics(self) -> set[str]:
        """The topics that the files declare, or that their groups take."""
        return set(self.topics).union(*(each.get("topics", ()) for each in self.groups.values()))


def read(paths: Sequence[Path]) -> Declared:
    """Return what the files declare. A later file overrides single settings, and whole lists. Raises Failure."""
    declared = Declared()
    readers = {"tenants": _read_tenant, "topics": _read_topic, "groups": _read_group, "users": _read_user}
    for path in paths:
        try:
            document, _text = read_toml(path)
        except ParseError as error:
            raise Failure(Exit.USAGE, f"{error}.") from None
        with _at(str(path)):
            for key, value in _entries(document, ("cluster", *readers)):
                if key == "cluster":
                    declared.cluster = values.cluster(_text_of(value))
                    continue
                objects = getattr(declared, key)
                tables = _table(value, key)
                declared.lookalikes += _lookalikes(path, key.removesuffix("s"), tables, objects)
                for name, table in tables.items():
                    with _at(f"{key}.{name}"):
                        readers[key](name, _table(table, "it"), objects.setdefault(name, {}))
    if not declared.cluster:
        raise Failure(Exit.USAGE, "No file names the cluster.", hint='Begin a file with cluster = "NAME".')
    return declared


def _lookalikes(path: Path, kind: str, names: Collection[str], earlier_names: Collection[str]) -> list[Lookalike]:
    earlier = tuple(earlier_names)
    return [Lookalike(path, kind, name, earlier) for name in names if earlier and name not in earlier_names]


@contextmanager
def _at(place: str) -> Iterator[None]:
    """Put the place in the file before the message of any error."""
    try:
        yield
    except (Failure, TallyError, click.UsageError) as error:
        raise Failure(Exit.USAGE, f"{place}: {error.message}", hint=getattr(error, "hint", "")) from None


def _table(value: object, what: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise Failure(Exit.USAGE, f"{what} must be a table.")
    return value


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _text_of(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise Failure(Exit.USAGE, "the value must be a string or a number.")
    return str(value)


def _entries(table: Mapping[str, Any], known: Collection[str]) -> Iterator[tuple[str, Any]]:
    """Yield the entries under the known spelling of their keys. Raises Failure for any other key."""
    seen = set()
    for written, value in table.items():
        key = plain_key(written).replace("_", "-")
        if key not in known:
            (nearest,) = get_close_matches(key, known, n=1, cutoff=0)
            hint = _QUOTES_HINT if isinstance(value, dict) else ""
            raise Failure(Exit.USAGE, f"the key {written!r} is unknown; the nearest is {nearest!r}.", hint=hint)
        if key in seen:
            raise Failure(Exit.USAGE, f"{key} is set twice.")
        seen.add(key)
        yield key, value


def _parsed(option: click.Option, value: object) -> object:
    if option.is_flag:
        if not isinstance(value, bool):
            raise Failure(Exit.USAGE, "the value must be true or false, without quotes.")
        return value
    if option.multiple:
        return tuple(option.type.convert(_text_of(each), None, None) for each in _list(value))
    return option.type.convert(_text_of(value), None, None)


def _read(table: Mapping[str, Any], options: Options, into: Settings, others: Collection[str] = ()) -> dict[str, Any]:
    """Parse a table's options into `into`, and return its entries for the `others`."""
    entries = dict(_entries(table, (*options, *others)))
    for key in entries.keys() & options.keys():
        with _at(key):
            into[str(options[key].name)] = _parsed(options[key], entries[key])
    return {key: entries[key] for key in others if key in entries}


def _read_tenant(name: str, table: Mapping[str, Any], into: Settings) -> None:
    if "/" in check_name(name, "Tenant"):
        raise Failure(Exit.USAGE, "a tenant's name has no slash.")
    _read(table, TENANT_OPTIONS, into)


def _read_topic(name: str, table: Mapping[str, Any], into: Settings) -> None:
    check_name(name, "Topic")
    _read(table, TOPIC_OPTIONS, into)


def _read_group(name: str, table: Mapping[str, Any], into: Settings) -> None:
    check_name(name, "Consumer group")
    given = _read(table, GROUP_OPTIONS, into, ("topics",)).get("topics")
    earlier = into.get("topics", {})
    if isinstance(given, dict):
        into["topics"] = earlier
        for each, settings in given.items():
            with _at(f"topics.{each}"):
                on_topic = earlier.setdefault(check_name(each, "Topic"), {})
                if start := _read(_table(settings, "it"), GROUP_TOPIC_OPTIONS, on_topic, ("start-like", "start-at")):
                    on_topic["start"] = _start_of(name, start)
                _check_filter(on_topic)
    elif given is not None:
        with _at("topics"):
            into["topics"] = {check_name(_text_of(each), "Topic"): earlier.get(each, {}) for each in _list(given)}


def _start_of(name: str, given: Mapping[str, Any]) -> Start:
    if len(given) > 1:
        raise Failure(Exit.USAGE, "give start-like or start-at, not both.")
    if "start-at" in given:
        if given["start-at"] not in ("earliest", "latest"):
            raise Failure(Exit.USAGE, 'start-at is "earliest" or "latest".')
        return Start(at=given["start-at"])
    with _at("start-like"):
        like = check_name(_text_of(given["start-like"]), "Consumer group")
        if like == name:
            raise Failure(Exit.USAGE, "it must name another group.")
    return Start(like=like)


def _check_filter(settings: Settings) -> None:
    """Refuse a filter that the server would refuse, and spell it as the server stores it."""
    # Imported here, because only filters need the parser.
    from tallymq.proto.broker_logic.errors import Refused
    from tallymq.proto.broker_logic.filters import Filter, filter_of

    for part in settings.keys() & {"tags", "where"}:
        given = {"tags": "", "where": "", part: settings[part]}
        try:
            settings[part] = getattr(filter_of(**given) or Filter(), part)
        except Refused as error:
            raise Failure(Exit.USAGE, str(error)) from None


def _read_user(name: str, table: Mapping[str, Any], into: Settings) -> None:
    given = _read(table, USER_OPTIONS, into, ("keys", "grants"))
    if "/" not in name and (into.get("stored_bytes") or into.get("topics")):
        raise Failure(Exit.USAGE, "only a tenant's user can have max-stored or max-topics.")
    into.setdefault("keys", {})
    into.setdefault("grants", set())
    if "keys" in given:
        with _at("keys"):
            into["keys"] = dict(map(_key_of, _list(given["keys"])))
            if len(into["keys"]) > KEYS_MAX:
                raise Failure(Exit.USAGE, f"a user has at most {KEYS_MAX} keys.")
    if into["keys"]:
        check_name(name, "User")
    if "grants" in given:
        with _at("grants"):
            into["grants"] = {grant for each in _list(given["grants"]) for grant in _grants_of(_table(each, "each"))}


def _key_of(value: object) -> tuple[str, str]:
    if (found := _KEY.fullmatch(_text_of(value).strip())) is None:
        # The value is not quoted, because the likeliest mistake is to paste the secret.
        hint = "Write what `tallymq user make-key FILE` prints. If the secret itself was committed, replace that key."
        raise Failure(Exit.USAGE, f"a key is written as ID{user.HASH_MARK}HASH.", hint=hint)
    return found[1], (found[2] or "").lower()


def _grants_of(table: Mapping[str, Any]) -> list[Grant]:
    options: Settings = {str(each.name): () for each in _GRANT_OPTIONS.values()}
    _read(table, _GRANT_OPTIONS, options)
    grants = acl.grants_of(options["roles"], options["permissions"], options)
    for grant in grants:
        if not any(grant in Grant.of_role(role, grant.kind, grant.pattern) for role in ROLES):
            raise Failure(Exit.USAGE, f"there is no permission {grant.permission} on a {grant.kind.replace('_', ' ')}.")
        if grant.kind not in ("cluster", "mqtt_topic"):
            # A prefix may end at any place of a name.
            check_name(re.sub(r"\*\Z", "x", grant.pattern), "The pattern")
    return grants
