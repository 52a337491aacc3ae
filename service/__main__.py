"""The server program: `tallymqd`."""

import argparse
import os
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.metadata import version
from pathlib import Path

from tallymq._base.process_one import exit_on_sigterm
from tallymq.proto.config_text import trimmed
from tallymq.proto.utf8 import NotUtf8, utf8_text
from tallymq.raftlog.errors import RaftLogError
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed
from tallymq.service.bootstrap.files import SETTINGS_FILE, DirectoryUnusable, check_not_half_joined
from tallymq.service.bootstrap.first_start import FirstStart, token_beside
from tallymq.service.bootstrap.joining import JoinArguments, check_join, join, parse_join_arguments
from tallymq.service.config.loading import FEATURE_SETTINGS, SETTINGS, canonical_key, is_gateway, is_set, load
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.config.values import BadValue, read_path
from tallymq.service.server import gateway_program
from tallymq.service.server.local_cluster import check_not_local_cluster
from tallymq.service.server.ownership import owner_advice
from tallymq.service.server.program import FAILURE, USAGE, Supervisor, complain, ignore_hangups

DATA_DEFAULT = next(str(setting.default) for setting in SETTINGS if setting.key == "data")
FEATURE_LISTENERS = [each for each in FEATURE_SETTINGS if each.kind == "address"]
OPTION_KEYS = (
    "node",
    "data",
    "listen",
    "listen_peers",
    "listen_metrics",
    "listen_http",
    "listen_rocketmq_tls",
    "rocketmq_create_topics",
    *(each.key for each in FEATURE_LISTENERS),
    "insecure",
    "processes",
    "gateway",
)
GATEWAY_OPTIONS = {"tls_ca": "upstream_ca", "tls_cert": "upstream_certificate", "tls_key": "upstream_key"}
"""The settings that these options stand for with --gateway. With --join they apply to that call only."""
COMMANDS = {
    "recover": "tallymq.service.server.recover_program",
    "restore": "tallymq.service.server.restore_program",
}
"""The subcommands, which work on a stopped node. Each module has `add_arguments` and `run`, and its help text."""


def main(arguments: Sequence[str] | None = None, supervisor: Supervisor | None = None) -> int:
    """Run a node, a gateway, or with `processes` a supervisor of several nodes, until stopped.

    Return the exit code: 0 stopped, 1 failed, 2 wrong settings. `supervisor` is set for a supervised node.
    """
    arguments = sys.argv[1:] if arguments is None else arguments
    try:
        if arguments and arguments[0] in COMMANDS:
            return _run_command(arguments[0], arguments[1:])
        return _serve(arguments, supervisor)
    except SettingsError as error:
        complain(str(error))
        return USAGE
    except (JoinFailed, RaftLogError) as error:
        complain(str(error))
        return FAILURE


def _serve(arguments: Sequence[str], supervisor: Supervisor | None) -> int:
    parser = _parser()
    given, rest = parser.parse_known_args(arguments)
    if rest:
        hint = f"; the command comes first: tallymqd {rest[0]} OPTIONS" if rest[0] in COMMANDS else ""
        parser.error(f"unrecognized arguments: {' '.join(rest)}{hint}")
    if not given.check:
        ignore_hangups()
        exit_on_sigterm()
    settings = _settings(given)
    if settings.gateway:
        return gateway_program.check(settings) if given.check else gateway_program.start(settings)
    # Imported here, so that a gateway loads neither Raft nor RocksDB.
    from tallymq.service.server import node_program, preflight

    if (token_file := token_beside(settings.file)) and (first := FirstStart(settings, token_file)).is_due:
        if given.check:
            first.check()
            return node_program.check(settings, is_joining=True)
        preflight.check_before_joining(settings)
        first.join(_client_files(given))
    elif token_file:
        complain(f"{token_file} is ignored, since {settings.data} holds a node. To join anew, move that data away")
    if given.check:
        return node_program.check(settings, is_joining=given.join is not None and not settings.joins)
    return node_program.start(settings, supervisor)


def parsers() -> list[argparse.ArgumentParser]:
    """Return the parser of the server and those of its subcommands, for the manual."""
    return [_parser(), *map(_command_parser, COMMANDS)]


def _command_parser(name: str) -> argparse.ArgumentParser:
    command = import_module(COMMANDS[name])
    parser = argparse.ArgumentParser(prog=f"tallymqd {name}", description=command.__doc__, allow_abbrev=False)
    command.add_arguments(parser)
    _add_settings_options(parser)
    return parser


def _run_command(name: str, arguments: Sequence[str]) -> int:
    command = import_module(COMMANDS[name])
    # The options that only a server has keep their defaults.
    given = _command_parser(name).parse_args(arguments, _parser().parse_args([]))
    ignore_hangups()
    try:
        return int(command.run(given, _settings(given)))
    except KeyboardInterrupt:
        complain(f"interrupted: run `tallymqd {name}` again")
        return FAILURE


def _settings(given: argparse.Namespace) -> ServerSettings:
    options = {key: value for key in OPTION_KEYS if (value := getattr(given, key)) is not None}
    if given.server is not None:
        options["upstream"] = given.server
    for text in given.set:
        key, equals, value = text.partition("=")
        if not equals:
            raise SettingsError(f"option --set {text}: use --set KEY=VALUE")
        options[canonical_key(key)] = value
    try:
        settings = _read(given, options)
        if settings.processes == 1 and not settings.gateway:
            check_not_local_cluster(settings.data)
    except DirectoryUnusable as error:
        raise SettingsError(str(error)) from None
    except OSError as error:
        advice = owner_advice(Path(error.filename)) if isinstance(error, PermissionError) and error.filename else ""
        raise SettingsError(f"data: cannot read {error.filename}: {error.strerror}{advice}") from None
    return settings


def _read(given: argparse.Namespace, options: dict[str, str]) -> ServerSettings:
    config = _path("--config", given.config) or _path("TALLYMQ_CONFIG", os.environ.get("TALLYMQ_CONFIG"))
    if given.join is not None and config:
        raise SettingsError("--join writes the settings of the new node itself: leave out --config, or use --set")
    if config and not os.path.lexists(config):
        config = _joined_settings(config, given.fallback_data)
    if is_gateway(config, os.environ, options):
        if given.join is not None or given.token is not None:
            raise SettingsError("a gateway does not join the cluster: leave out --join and --token, and use --server")
        files = {key: value for option, key in GATEWAY_OPTIONS.items() if (value := getattr(given, option))}
        return load(config, os.environ, files | options)
    if given.fallback_data and not is_set("data", config, os.environ, options):
        options = options | {"data": given.fallback_data}
    if given.join is not None:
        request = _join_request(given, options)
        return check_join(request) if given.check else load(join(request), os.environ, options)
    if config:
        settings = load(config, os.environ, options, is_joining=token_beside(config) is not None)
        check_not_half_joined(settings.data)
        return settings
    data = _path("data", options.get("data") or os.environ.get("TALLYMQ_DATA")) or Path(DATA_DEFAULT)
    check_not_half_joined(data)
    own = data / SETTINGS_FILE
    return load(own if own.is_file() else None, os.environ, options)


def _joined_settings(missing: Path, fallback_data: str | None) -> Path:
    """Return the file that `--join` wrote, if any, so that the systemd unit starts such a node too."""
    data = _path("--fallback-data", fallback_data)
    return data / SETTINGS_FILE if data and (data / SETTINGS_FILE).is_file() else missing


def _join_request(given: argparse.Namespace, options: dict[str, str]) -> JoinArguments:
    """Return the join request of `--join` and its options. Raises SettingsError."""
    if given.token is None:
        raise SettingsError("--join needs the --token that `tallymq node add` printed")
    token = given.token
    if token == "-":  # noqa: S105 - says where to read it
        try:
            token = utf8_text(sys.stdin.buffer.readline(), "the token on standard input")
        except NotUtf8 as error:
            raise SettingsError(str(error)) from None
    return parse_join_arguments(given.join, token, _client_files(given), os.environ, options)


def _client_files(given: argparse.Namespace) -> ClientFiles:
    return ClientFiles(
        _path("--tls-ca", given.tls_ca), _path("--tls-cert", given.tls_cert), _path("--tls-key", given.tls_key)
    )


def _path(name: str, text: str | None) -> Path | None:
    try:
        return read_path(text) if text and trimmed(text) else None
    except BadValue as error:
        raise SettingsError(f"{name} is {text!r}: {error}") from None


def _add_settings_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--config", metavar="FILE", help="TOML file with settings; see docs/configuration.md")
    parser.add_argument("--node", metavar="NAME", help="name of this node")
    parser.add_argument("--data", metavar="DIRECTORY", help="data directory")
    parser.add_argument("--fallback-data", metavar="DIRECTORY", help="data directory, unless the settings name one")
    parser.add_argument("--listen", metavar="HOST:PORT", help="where clients connect (127.0.0.1:7070)")
    parser.add_argument("--listen-peers", metavar="HOST:PORT", help="where other nodes connect (127.0.0.1:7071)")
    parser.add_argument("--listen-metrics", metavar="HOST:PORT", help="metrics and health (127.0.0.1:7072)")
    parser.add_argument("--listen-http", metavar="HOST:PORT", help="the HTTP API (with the metrics, if on loopback)")
    parser.add_argument("--listen-rocketmq-tls", metavar="HOST:PORT", help="a TLS port for RocketMQ clients")
    for each in FEATURE_LISTENERS:
        meaning = each.meaning[0].lower() + each.meaning[1:].partition(".")[0]
        parser.add_argument(f"--{each.key.replace('_', '-')}", metavar="HOST:PORT", help=meaning)
    parser.add_argument(
        "--rocketmq-create-topics", action="store_const", const="true", help="let RocketMQ's producers create topics"
    )
    parser.add_argument("--processes", metavar="N", help="run a cluster of N node processes on this machine (1)")
    parser.add_argument(
        "--insecure", action="store_const", const="true", help="serve other hosts without TLS and without a key"
    )
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="set any other setting")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="tallymqd",
        description="Runs a TallyMQ node or gateway. Without arguments: one node on loopback, data in ./tallymq-data.",
        epilog="example: tallymqd --data /var/lib/tallymq --listen 127.0.0.1:7070",
    )
    _add_settings_options(parser)
    parser.add_argument("--check", action="store_true", help="validate the settings and exit; changes nothing")
    parser.add_argument("--version", action="version", version=f"tallymqd {version('tallymq')}")
    gateway = parser.add_argument_group(
        "running a gateway", "It holds no data, and listens on ports 7080 and 7082. The --tls options apply too."
    )
    gateway.add_argument("--gateway", action="store_const", const="true", help="run a gateway instead of a node")
    gateway.add_argument("--server", metavar="HOST:PORT,...", help="client addresses of nodes (127.0.0.1:7070)")
    joining = parser.add_argument_group(
        "joining a cluster", "`tallymq node add NAME` prints the command. Later starts work with or without it."
    )
    joining.add_argument("--join", metavar="HOST:PORT,...", help="join the cluster at these client addresses")
    joining.add_argument("--token", metavar="TOKEN", help="single-use join token; - reads it from standard input")
    joining.add_argument("--tls-ca", metavar="FILE", help="verify the cluster with this certificate authority")
    joining.add_argument("--tls-cert", metavar="FILE", help="client certificate, if the cluster requires one")
    joining.add_argument("--tls-key", metavar="FILE", help="private key of --tls-cert")
    parser.add_argument_group("commands for a stopped node", f"{', '.join(COMMANDS)}: see `tallymqd COMMAND --help`.")
    return parser


if __name__ == "__main__":
    sys.exit(main())
