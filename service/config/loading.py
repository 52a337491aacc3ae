"""Loads the settings from a TOML file, then the environment, then the command line.

Every error is one sentence that names the source of the value (file and line, variable or option) and what is allowed.
"""

import os
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tallymq.proto.config_text import plain_key, read_toml
from tallymq.proto.parsing import ParseError
from tallymq.service.config.addresses import (
    client_keys,
    http_keys,
    includes,
    is_loopback,
    listening_keys,
)
from tallymq.service.config.settings import (
    CORE_SETTINGS,
    GATEWAY_DEFAULTS,
    GATEWAY_KEYS,
    GATEWAY_ONLY,
    JOINED_DEAD_LETTERS_KEPT_MS,
    Address,
    MemberSetting,
    ServerSettings,
    Setting,
    SettingsError,
)
from tallymq.service.config.values import MEMBER_KEYS, BadValue, is_in_use_literally, parse_value, unreadable
from tallymq.service.features import FEATURES

FEATURE_SETTINGS = tuple(setting for feature in FEATURES for setting in feature.settings)
SETTINGS = CORE_SETTINGS + FEATURE_SETTINGS
PREFIX = "TALLYMQ_"

_BY_KEY = {setting.key: setting for setting in SETTINGS}
_SERVICE_VARIABLE = re.compile(r".*_(SERVICE_(HOST|PORT(_\w+)?)|PORT_[0-9]+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)")
_SERVICE_URL = re.compile(r"(tcp|udp|sctp)://.+")


class _Contradiction(Exception):
    """Settings that are each valid but conflict."""

    def __init__(self, keys: Sequence[str], text: str) -> None:
        super().__init__(text)
        self.keys = tuple(keys)


@dataclass(frozen=True)
class Given:
    """A value that was set, and its source."""

    value: Any
    where: str
    warning: str = ""


def canonical_key(written: str) -> str:
    """Return the key that a setting is stored under, however it is spelt and whichever of its names is used."""
    key = plain_key(written)
    return next((each.key for each in SETTINGS if each.name == key), key)


def load(
    file: Path | None, environment: Mapping[str, str], options: Mapping[str, str], *, is_joining: bool = False
) -> ServerSettings:
    """Return all settings; raises SettingsError. `options` are keys of the command line with their texts.

    With `is_joining`, the files that a node gets by joining need not exist yet.
    """
    given = _collect(file, environment, options)
    defaults = {setting.key: parse_value(setting, setting.default) for setting in SETTINGS}
    _check_role(given)
    if _says_gateway(given):
        defaults |= {key: parse_value(_BY_KEY[key], text) for key, text in GATEWAY_DEFAULTS.items()}
        defaults["node"] = _gateway_name(given["listen"].value if "listen" in given else defaults["listen"])
    values = {**defaults, **{key: each.value for key, each in given.items()}}
    warnings = tuple(each.warning for each in given.values() if each.warning)
    of_features = {setting.key: values.pop(setting.key) for setting in FEATURE_SETTINGS}
    settings = ServerSettings(**values, of_features=of_features, explicit_keys=frozenset(given), warnings=warnings)
    settings = replace(settings, file=file, overridden_keys=frozenset(_collect(None, environment, options)))
    if "heartbeat_ms" not in given:
        # Shortening the election timeout should not require changing the heartbeat too.
        settings = replace(settings, heartbeat_ms=min(settings.heartbeat_ms, settings.election_ms_min // 2))
    try:
        _check_files(settings, is_joining=is_joining)
        _check_together(settings)
    except _Contradiction as contradiction:
        where = " and ".join(dict.fromkeys(given[key].where for key in contradiction.keys if key in given))
        raise SettingsError(f"{where}: {contradiction}" if where else str(contradiction)) from None
    return settings


def read_again(settings: ServerSettings, key: str) -> Any:  # noqa: ANN401 - any setting
    """Return the value that a setting would have after a restart. Raises SettingsError."""
    if settings.file is None or key in settings.overridden_keys:
        return settings.value(key)
    given = _from_file(settings.file).get(key)
    return given.value if given else parse_value(_BY_KEY[key], _BY_KEY[key].default)


def is_gateway(file: Path | None, environment: Mapping[str, str], options: Mapping[str, str]) -> bool:
    """Return whether the settings are those of a gateway. Raises SettingsError."""
    return _says_gateway(_collect(file, environment, options))


def is_set(key: str, file: Path | None, environment: Mapping[str, str], options: Mapping[str, str]) -> bool:
    """Return whether any source gives a setting. Raises SettingsError."""
    return key in _collect(file, environment, options)


def _says_gateway(given: Mapping[str, Given]) -> bool:
    return "gateway" in given and bool(given["gateway"].value)


def _collect(file: Path | None, environment: Mapping[str, str], options: Mapping[str, str]) -> dict[str, Given]:
    given: dict[str, Given] = {}
    if file is not None:
        given.update(_from_file(file))
    given.update(_from_environment(environment))
    for key, text in options.items():
        where = "option --server" if key == "upstream" else f"option {key}"
        given[key] = _given(_known(key, where), text, where)
    return given


def _check_role(given: Mapping[str, Given]) -> None:
    """Reject a node's settings on a gateway, and a gateway's on a node."""
    for key, each in given.items():
        if _says_gateway(given) and key not in GATEWAY_KEYS and _BY_KEY[key] not in FEATURE_SETTINGS:
            raise SettingsError(
                f"{each.where}: {_BY_KEY[key].name} is a setting of nodes; leave it out for a gateway, which holds no "
                "data and follows the rules of the nodes"
            )
        if not _says_gateway(given) and key in GATEWAY_ONLY:
            raise SettingsError(f"{each.where}: {key} is a setting of gateways; add --gateway, or leave it out")


def _gateway_name(listen: Address) -> str:
    """Return a default name that differs between machines, and between the gateways of one machine."""
    machine = re.sub(r"[^A-Za-z0-9-]", "-", socket.gethostname().partition(".")[0])
    return f"gateway-{machine[-47:]}-{listen.port or os.getpid()}"


def read_document(file: Path) -> tuple[dict[str, Any], str]:
    """Return the content of a TOML file, and its text. Raises SettingsError."""
    try:
        return read_toml(file)
    except ParseError as error:
        raise SettingsError(str(error)) from None


def _from_file(file: Path) -> dict[str, Given]:
    document, text = read_document(file)
    given: dict[str, Given] = {}
    for written, value in document.items():
        key, where = canonical_key(written), f"{file}, line {line_of(text, written)}"
        setting = _known(key, where)
        if key in given:
            raise SettingsError(f"{where}: {setting.name} is set twice")
        if setting.kind == "members" and isinstance(value, list) and any(isinstance(each, dict) for each in value):
            given[key] = Given(_members(value, file, text), where)
        else:
            given[key] = _given(setting, value, where)
    if document.get("joins") is True and document.get("dead_letters_kept_ms") == JOINED_DEAD_LETTERS_KEPT_MS:
        del given["dead_letters_kept_ms"]
    return given


def _from_environment(environment: Mapping[str, str]) -> dict[str, Given]:
    variables = {variable: setting for setting in SETTINGS for variable in setting.variables}
    given: dict[str, Given] = {}
    for name, text in environment.items():
        if not name.startswith(PREFIX) or name in OTHER_VARIABLES or _is_from_kubernetes(name, text):
            continue
        setting = variables.get(name)
        if setting is None:
            near = get_close_matches(name.removeprefix(PREFIX), [each.removeprefix(PREFIX) for each in variables], n=1)
            advice = f"; perhaps {PREFIX}{near[0]} is meant" if near else ""
            raise SettingsError(f"environment variable {name} names no setting of tallymqd{advice}")
        if setting.key in given:
            raise SettingsError(f"environment variable {name} sets the same as {given[setting.key].where}")
        given[setting.key] = _given(setting, text, f"environment variable {name}")
    return given


def _is_from_kubernetes(name: str, text: str) -> bool:
    """Return whether this is one of the variables that Kubernetes sets for each Service of the namespace.

    NAME_PORT counts only with a value such as tcp://10.0.0.1:7070: TALLYMQ_PORT=7070 is a mistaken setting.
    """
    return bool(_SERVICE_VARIABLE.fullmatch(name) or (name.endswith("_PORT") and _SERVICE_URL.fullmatch(text)))


OTHER_VARIABLES = frozenset(
    PREFIX + name
    for name in (
        "CONFIG",
        "SERVER",
        "OPERATOR",
        "COMPLETE",
        "TLS_CA",
        "TLS_CERT",
        "TLS_KEY",
        "CREDENTIAL",
        "CREDENTIAL_FILE",
        "TIMEOUT",
        "OUTPUT",
        "CONTEXT",
        "DATABASE_URL",
        "DATABASE_URL_FILE",
        "SENDER_DATABASE_URL",
        "FORWARDING",
        "NO_SKIPS",
        "URL",
        "SUPERVISOR_SECRET",
    )
)
"""Variables of the same prefix that are not settings of the server."""


def _known(key: str, where: str) -> Setting:
    setting = _BY_KEY.get(key)
    if setting is None:
        names = [each.name for each in SETTINGS]
        near = get_close_matches(key, names, n=1)
        advice = f"perhaps {near[0]!r} is meant" if near else f"allowed are {', '.join(names)}"
        raise SettingsError(f"{where}: unknown key {key!r}; {advice}")
    return setting


def line_of(text: str, key: str, occurrence: int = 1, after: int = 0) -> int:
    """Return the line after `after` on which `key` is set, or its table begins, for the n-th time.

    If there is none, return `after`, but at least 1.
    """
    pattern = re.compile(rf"""^\s*(?:["']?{re.escape(key)}["']?\s*[.=]|\[\[?\s*["']?{re.escape(key)}["']?\s*[\].])""")
    for number, line in enumerate(text.splitlines(), start=1):
        if number > after and pattern.match(line):
            occurrence -= 1
            if occurrence == 0:
                return number
    return max(1, after)


def _given(setting: Setting, value: object, where: str) -> Given:
    """Return the parsed value; raises SettingsError."""
    try:
        parsed = parse_value(setting, value)
    except BadValue as error:
        reasons = "".join(f"; {reason}" for reason in (str(error), setting.reason) if reason)
        raise SettingsError(f"{where}: {setting.name} is {value!r}, allowed: {setting.allowed}{reasons}") from None
    if isinstance(parsed, Path) and is_in_use_literally(str(value)):
        warning = (
            f"{where}: {setting.key} {value!r} is taken literally because {str(parsed.absolute())!r} exists; set that "
            "full path, or stop the node and move it to the intended place"
        )
        return Given(parsed, where, warning)
    return Given(parsed, where)


def _members(tables: list[object], file: Path, text: str) -> tuple[MemberSetting, ...]:
    """Return members from their tables in a file."""
    members = []
    for number, table in enumerate(tables, start=1):
        begin = line_of(text, "members", number)
        exactly = "a member must have exactly the keys node, peer and client, and optionally zone"
        if not isinstance(table, dict) or not {*map(plain_key, table), "zone"} >= set(MEMBER_KEYS):
            raise SettingsError(f"{file}, line {begin}: {exactly}")
        parsed = {}
        for written, given in table.items():
            key, where = plain_key(written), f"{file}, line {line_of(text, written, after=begin)}"
            if key not in MEMBER_KEYS or key in parsed:
                advice = "; put settings above the first [[members]]" if key in _BY_KEY else ""
                raise SettingsError(f"{where}: unknown key {written!r}: {exactly}{advice}")
            parse, allowed = MEMBER_KEYS[key]
            try:
                parsed[key] = parse(given)
            except BadValue:
                raise SettingsError(f"{where}: {key} of a member is {given!r}, allowed: {allowed}") from None
        members.append(MemberSetting(**parsed))
    return tuple(members)


def _check_together(settings: ServerSettings) -> None:
    """Reject combinations of settings that are impossible or unsafe."""
    _check_jwt(settings)
    if settings.election_ms_max <= settings.election_ms_min:
        raise _Contradiction(
            ("election_ms_max", "election_ms_min"), "election_ms_max must be greater than election_ms_min"
        )
    if settings.election_ms_min < 2 * settings.heartbeat_ms:
        raise _Contradiction(("election_ms_min", "heartbeat_ms"), "election_ms_min must be at least twice heartbeat_ms")
    _check_ports(settings)
    names = [member.node for member in settings.members]
    if len(set(names)) != len(names):
        raise _Contradiction(("members",), "a node is listed twice among the members")
    if names and settings.node not in names:
        raise _Contradiction(
            ("node", "members"), f"this node, {settings.node!r}, is not among the members {', '.join(names)}"
        )
    if not settings.insecure:
        _check_secure(settings)


def _check_ports(settings: ServerSettings) -> None:
    """Reject one address for two listeners. Port 0 (any free port) may repeat."""
    taken: dict[object, str] = {}
    for key in listening_keys(settings):
        address = settings.value(key)
        if address.port and address in taken:
            raise _Contradiction(
                (taken[address], key), f"{taken[address]} and {key} are both {address}: give each a port of its own"
            )
        taken[address] = key
    http, metrics = settings.listen_http, settings.listen_metrics
    if http and http != metrics and http.port == metrics.port != 0 and includes(metrics.host, http.host):
        raise _Contradiction(
            ("listen_metrics", "listen_http"), f"listen_metrics {metrics} includes listen_http: give it another port"
        )


def _check_files(settings: ServerSettings, *, is_joining: bool) -> None:
    together = (
        ("server_certificate", settings.server_certificate, "server_key", settings.server_key),
        ("peer_certificate", settings.peer_certificate, "peer_key", settings.peer_key),
        ("peer_certificate", settings.peer_certificate, "peer_ca", settings.peer_ca),
        ("upstream_certificate", settings.upstream_certificate, "upstream_key", settings.upstream_key),
    )
    for first, one, second, other in together:
        if (one is None) != (other is None):
            raise _Contradiction((first, second), f"{first} and {second} must be given together")
    if settings.client_certificate_required and settings.client_ca is None:
        raise _Contradiction(("client_certificate_required",), "client_certificate_required needs client_ca")
    if settings.client_ca is not None and settings.server_certificate is None:
        raise _Contradiction(("client_ca",), "client_ca needs server_certificate")
    awaited = (settings.peer_certificate, settings.peer_key, settings.peer_ca) if is_joining else ()
    for setting in SETTINGS:
        path = settings.value(setting.key)
        if setting.unit == "PEM" and path is not None and path not in awaited and (problem := unreadable(path)):
            raise _Contradiction((setting.key,), f"{setting.key}: {problem}")


def _check_jwt(settings: ServerSettings) -> None:
    keys = ("jwt_issuer", "jwt_audience", "jwt_keys", "jwt_keys_url", "jwt_tenant_claim")
    is_complete = (
        settings.jwt_issuer and settings.jwt_audience and bool(settings.jwt_keys) != bool(settings.jwt_keys_url)
    )
    if not is_complete and any(settings.value(key) for key in keys):
        raise _Contradiction(keys, "JWTs need jwt_issuer, jwt_audience, and either jwt_keys or jwt_keys_url")
    if re.match("https?:/", str(settings.jwt_keys)):
        raise _Contradiction(("jwt_keys",), "jwt_keys is a file; a URL goes into jwt_keys_url")
    if settings.jwt_keys_url and not _is_protected_url(settings.jwt_keys_url):
        raise _Contradiction(("jwt_keys_url",), "jwt_keys_url must be https://HOST/..., or http:// on loopback")
    for key in ("jwt_keys_ca", "jwt_keys_token"):
        if settings.value(key) and urlsplit(settings.jwt_keys_url).scheme != "https":
            raise _Contradiction((key, "jwt_keys_url"), f"{key} needs a jwt_keys_url that begins with https://")


def _is_protected_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        is_valid = url.port != 0 and url.username is None
    except ValueError:
        return False
    host = url.hostname or ""
    return is_valid and bool(host) and (url.scheme == "https" or (url.scheme == "http" and is_loopback(host)))


def _check_secure(settings: ServerSettings) -> None:
    """Reject listening beyond loopback without TLS."""
    advice = "configure certificates (`tallymq certs` creates them) or pass --insecure"
    for key in (*client_keys(settings), *http_keys(settings)):
        address = settings.value(key)
        if not is_loopback(address.host) and settings.server_certificate is None:
            raise _Contradiction((key,), f"{key} is {address}, beyond loopback, without TLS: {advice}")
    if len(settings.members) > 1 and settings.peer_certificate is None:
        hosts = [settings.listen_peers.host, *(member.peer.host for member in settings.members)]
        beyond = [host for host in hosts if not is_loopback(host)]
        if beyond:
            raise _Contradiction(
                ("members", "listen_peers"), f"peers are at {beyond[0]}, beyond loopback, without TLS: {advice}"
            )
