"""Parse the value of one setting. Files, variables and options all accept the same forms."""

import ipaddress
import os
import re
import tomllib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from tallymq.proto import parsing
from tallymq.proto.config_text import trimmed
from tallymq.service.config.allow_list import AllowList
from tallymq.service.config.settings import Address, MemberSetting, Setting

NAME_MAX = 64
"""Characters that the common name of a certificate may have."""
STRING_MAX = 1_024
HOST_BYTES_MAX = 253
"""No name in the DNS is longer."""
SCHEME = "tally://"
CLIENT_PORT = 7070

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_FLAGS = dict.fromkeys(("true", "1", "yes", "on"), True) | dict.fromkeys(("false", "0", "no", "off"), False)
_CHOICE_ALIASES = {"warn": "warning"}
_MEMBER = re.compile(rf"([^=]+)=(\s*(?:{SCHEME})?[^/]+)/(\s*(?:{SCHEME})?[^/]+)(?:/(.+))?", re.IGNORECASE)
_URL_HOST = re.compile(r"(?:https?://)?([a-z0-9_-]+(?:\.[a-z0-9_-]+)*)\.?(?::[0-9]+)?/?")
_LEADING_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)\})(?=/|$)")

_PERCENT = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?)\s*%")
_QUANTITIES = {"ms": parsing.duration, "bytes": parsing.size, "bytes/s": parsing.byte_rate}
_EXAMPLES = {
    "ms": "write milliseconds, or a duration such as 500ms, 30s, 1h30m or 7d",
    "bytes": "write bytes, or a size such as 64MiB or 1GB",
    "bytes/s": "write bytes per second, or a rate such as 32MiB/s",
}


class BadValue(ValueError):
    """The value is not allowed. The text, which may be empty, adds to what `Setting.allowed` says."""


def parse_value(setting: Setting, value: object) -> Any:  # noqa: ANN401 - the type depends on the setting
    """Return a TOML value or a text as the type of the setting. Raises BadValue."""
    if isinstance(value, str) and setting.kind != "path":
        value = trimmed(value)
    return _PARSERS[setting.kind](setting, value)


def parse_address(value: object) -> Address | None:
    """Return HOST:PORT, as nodes send it to each other, as an address; None if it is not one."""
    if not isinstance(value, str):
        return None
    host, _, port = value.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not 1 <= len(host.encode()) <= HOST_BYTES_MAX or not re.fullmatch("[0-9]{1,18}", port) or int(port) > 65_535:
        return None
    return Address(host, int(port))


def read_address(value: object, default_port: int | None = None) -> Address:
    """Return HOST:PORT or tally://HOST:PORT as an address; the URL may omit a `default_port`. Raises BadValue."""
    text = trimmed(value) if isinstance(value, str) else ""
    # Stored data: the `--join` of early releases wrote [tally://host]:port to node.toml.
    text = re.sub(rf"^\[({SCHEME}[^:\]]+)\]", r"\1", text)
    if text.lower().startswith(SCHEME):
        text = text[len(SCHEME) :].rstrip("/")
        if default_port and (":" not in text or text.endswith("]")):
            text = f"{text}:{default_port}"
    if "://" in text:
        raise BadValue(f"the only scheme is {SCHEME}")
    if "," in text:
        raise BadValue("give one address")
    address = parse_address(text) if text.isprintable() else None
    if address is None or re.search(r"[\s/@\[\]\"'$]", address.host):
        raise BadValue
    if ":" in address.host:
        try:
            ipaddress.IPv6Address(address.host)
        except ValueError:
            raise BadValue("an IPv6 address is written as [::1]:7070") from None
    return address


def read_addresses(text: str) -> tuple[Address, ...]:
    """Return a list of client addresses. In tally://a,b the scheme applies to all of them. Raises BadValue."""
    parts = [trimmed(part) for part in trimmed(text).removesuffix(",").split(",")]
    scheme = SCHEME if parts[0].lower().startswith(SCHEME) else ""
    return tuple(read_address(part if "://" in part else scheme + part, CLIENT_PORT) for part in parts)


def read_path(text: str) -> Path:
    """Return a path, trimmed and with a leading `~` or `$VARIABLE` expanded. Raises BadValue.

    The text is taken literally if `is_in_use_literally`.
    """
    return Path(text if is_in_use_literally(text) else _expanded(text))


def is_in_use_literally(text: str) -> bool:
    """Return whether a path would be rewritten, but names a file or a non-empty directory exactly as it is written.

    Stored data: early releases took every path literally, so `~/data` put a node's data below a directory named `~`.
    Such a node must keep its data and not start empty somewhere else.
    """
    if not (text.startswith(("~", "$")) or text != trimmed(text)) or not os.path.lexists(text):
        return False
    # Also true if it cannot be listed: the start then fails on it.
    with suppress(OSError):
        return any(Path(text).iterdir())
    return True


def _expanded(text: str) -> str:
    text = trimmed(text)
    if variable := _LEADING_VARIABLE.match(text):
        name = variable[1] or variable[2]
        if not os.environ.get(name):
            raise BadValue(f"the variable {name} is not set")
        return os.environ[name] + text[variable.end() :]
    expanded = os.path.expanduser(text)
    if expanded.startswith("~"):
        raise BadValue(f"the home directory {text.partition('/')[0]} is unknown")
    return expanded


def _read_name(value: object) -> str:
    text = trimmed(str(value)) if isinstance(value, str) or type(value) is int else ""
    if not _NAME.fullmatch(text):
        raise BadValue
    return text


MEMBER_KEYS: dict[str, tuple[Callable[[object], Any], str]] = {
    "node": (_read_name, "a node's name"),
    "peer": (read_address, "HOST:PORT, a port up to 65,535"),
    "client": (lambda value: read_address(value, CLIENT_PORT), "HOST:PORT, a port up to 65,535"),
    "zone": (lambda value: "" if value == "" else _read_name(value), "a name"),
}
"""For each key of a member, its parser, which raises BadValue, and what is allowed."""


def _items(value: object) -> list[str]:
    """Return the items of a TOML list, of such a list in a text, or of a text with commas."""
    if isinstance(value, str) and value.startswith("["):
        with suppress(ValueError, RecursionError):
            value = tomllib.loads(f"items = {value}")["items"]
    if isinstance(value, str):
        value = value.removesuffix(",").split(",") if value else []
    if not isinstance(value, list) or not all(isinstance(item, str) and "," not in item for item in value):
        raise BadValue
    return [trimmed(item) for item in value]


def _parse_string(_setting: Setting, value: object) -> str:
    if not isinstance(value, str) or len(value) > STRING_MAX or not value.isprintable():
        raise BadValue
    return value


def _parse_names(_setting: Setting, value: object) -> tuple[str, ...]:
    names = tuple(_items(value))
    if not all(1 <= len(name) <= NAME_MAX and name.isprintable() for name in names):
        raise BadValue
    return names


def _parse_hosts(_setting: Setting, value: object) -> tuple[str, ...]:
    """Return host names in lower case. A name may be pasted as a URL or with a port, which are ignored."""
    found = [_URL_HOST.fullmatch(item.lower()) for item in _items(value)]
    if not all(each and len(each[1]) <= HOST_BYTES_MAX for each in found):
        raise BadValue
    return tuple(each[1] for each in found if each)


def _parse_targets(_setting: Setting, value: object) -> tuple[str, ...]:
    targets = tuple(_items(value))
    try:
        AllowList(targets)
    except ValueError as error:
        raise BadValue(str(error)) from None
    return targets


def _parse_members(_setting: Setting, value: object) -> tuple[MemberSetting, ...]:
    members = []
    for item in _items(value):
        matched = _MEMBER.fullmatch(item)
        if matched is None:
            raise BadValue
        parts = zip(MEMBER_KEYS.values(), matched.groups(default=""), strict=True)
        members.append(MemberSetting(*(parse(part) for (parse, _), part in parts)))
    return tuple(members)


def _parse_path(setting: Setting, value: object) -> Path | None:
    if not isinstance(value, str) or "\0" in value:
        raise BadValue
    if trimmed(value):
        return read_path(value)
    if setting.default:
        raise BadValue
    return None


def _parse_address(setting: Setting, value: object) -> Address | None:
    if value == "" and setting.default == "":
        return None
    return read_address(value, CLIENT_PORT if setting.key in ("listen", "advertise") else None)


def _parse_integer(setting: Setting, value: object) -> int:
    number = _read_number(value, setting.unit) if isinstance(value, str) else value
    if type(number) is not int:
        raise BadValue(_EXAMPLES.get(setting.unit, ""))
    if not setting.low <= number <= setting.high:
        raise BadValue(f"that is {number:,} {setting.unit}" if isinstance(value, str) and value[-1].isalpha() else "")
    return number


def _read_number(text: str, unit: str) -> int | None:
    """Return a whole number, or a quantity converted to `unit`; None if the text is neither."""
    if (whole := parsing.whole_number(text)) is not None:
        return whole
    try:
        parsing.reject_ambiguous_number(text)
        if unit in _QUANTITIES:
            return _QUANTITIES[unit](text)
    except parsing.AmbiguousValue as error:
        raise BadValue(str(error)) from None
    except parsing.ParseError:
        return None
    if unit == "%" and (percent := _PERCENT.fullmatch(text)):
        return None if 0 < float(percent[1]) < 1 else round(float(percent[1]))
    return None


def _parse_flag(_setting: Setting, value: object) -> bool:
    flag = _FLAGS.get(str(value).lower())
    if flag is None:
        raise BadValue
    return flag


def _parse_choice(setting: Setting, value: object) -> str:
    choice = str(value).lower()
    choice = _CHOICE_ALIASES.get(choice, choice)
    if choice not in setting.choices:
        raise BadValue
    return choice


_PARSERS: dict[str, Callable[[Setting, object], object]] = {
    "text": lambda _setting, value: _read_name(value),
    "string": _parse_string,
    "names": _parse_names,
    "hosts": _parse_hosts,
    "targets": _parse_targets,
    "path": _parse_path,
    "address": _parse_address,
    "addresses": lambda _setting, value: read_addresses(",".join(_items(value))),
    "integer": _parse_integer,
    "flag": _parse_flag,
    "choice": _parse_choice,
    "members": _parse_members,
}


def unreadable(path: Path) -> str:
    """Return why a file cannot be read, or "" if it can."""
    try:
        if not path.is_file():
            return f"{path} is not a file" if path.exists() else f"there is no file {path}"
        path.open("rb").close()
    except OSError as error:
        return f"cannot read {path}: {error.strerror}"
    return ""
