"""What all commands share: global options, examples in the help, and confirmation."""

import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from tallymq._base.credential import FILE_VARIABLE, CredentialSource, check_local, credential_source
from tallymq._base.formats import plain_text
from tallymq._base.settings import FORWARDING_MODES, TIMEOUT_S_MAX, Forwarding, Settings
from tallymq.cli.admin import CommandAdmin, Loop
from tallymq.cli.context_file import read_contexts
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone, usage_errors
from tallymq.cli.printer import Column, Item, Printer
from tallymq.cli.values import CLIENT_PORT, cluster, servers, timeout, valid_text
from tallymq.types import Tls

if TYPE_CHECKING:
    from tallymq.client import Tally


DEFAULT_TIMEOUT_MS = 10_000
CLIENT = "tallymq-cli"


class Run:
    """One invocation of the program: its global options, `tally.admin` and printer."""

    def __init__(self) -> None:
        self.settings: dict[str, Any] = {}
        """The global options from flags and the environment."""
        self.flags: dict[str, Any] = {}
        """Those from flags."""
        self.repeat_hint = ""
        """Set by a command that would take effect again if it were repeated: what to tell after a partial failure."""
        self._warnings = _Warnings(self)

    @cached_property
    def _options(self) -> dict[str, Any]:
        """`settings`, completed from the context. Only commands that connect read the file. Raises Failure."""
        if self.settings.get("context") == "":
            return self.settings
        stored = read_contexts()
        name = self.settings.get("context", stored.current)
        return (stored.named(name).settings() if name else {}) | self.settings

    @cached_property
    def printer(self) -> Printer:
        """The printer. Use it only after all options are parsed."""
        return Printer(self.settings.get("output", "table"))

    @cached_property
    def reader(self) -> CommandAdmin:
        """`tally.admin`, for calls that change nothing. Raises a usage error if the TLS options conflict."""
        return CommandAdmin(self._loop, writes=False)

    @cached_property
    def writer(self) -> CommandAdmin:
        """The same for changes: a Failure says whether the change may have happened."""
        return CommandAdmin(self._loop, writes=True)

    @cached_property
    def _loop(self) -> Loop:
        logging.getLogger("tallymq").addHandler(self._warnings)
        timeout_s, tls = self.timeout_ms / 1000, checked_tls(self._options)
        settings = Settings(self.servers, "", timeout_s, timeout_s, 0, tls, CLIENT)
        return Loop(replace(settings, cluster=self.cluster, forwarding=self.forwarding, credential=self.credential))

    @property
    def servers(self) -> tuple[str, ...]:
        """The servers to ask, host:port."""
        servers: tuple[str, ...] = self._options.get("server", (f"127.0.0.1:{CLIENT_PORT}",))
        return servers

    @property
    def context_of_servers(self) -> str | None:
        """The name of the context, if the servers come from one. Raises Failure."""
        if "server" in self.settings or not self.names_servers:
            return None
        return self.settings.get("context") or read_contexts().current

    @property
    def names_servers(self) -> bool:
        """Whether a flag, the environment or the context names the servers."""
        return "server" in self._options

    @property
    def cluster(self) -> str:
        """The expected cluster name; empty to accept any."""
        cluster: str = self._options.get("cluster", "")
        return cluster

    def expect_cluster(self, name: str) -> None:
        """Let only this cluster answer. Call it before the first request. Raises Failure if another is expected."""
        if self.cluster not in ("", name):
            raise Failure(Exit.USAGE, f"This is meant for cluster {name}, but the options name {self.cluster}.")
        self._options["cluster"] = name

    @property
    def forwarding(self) -> Forwarding:
        """Whether the servers forward calls to other nodes."""
        forwarding: Forwarding = self._options.get("forwarding", "auto")
        return forwarding

    @cached_property
    def credential(self) -> CredentialSource | None:
        """The access key or JWT: from the flag's file, or else the environment, or else the context. Raises Failure."""
        with usage_errors():
            source = credential_source(file=self.flags.get("credential_file"))
            if source is None:
                source = credential_source(file=self._options.get("credential_file", ""))
        if source is not None:
            self.require_safe_for_credentials()
        return source

    @property
    def credential_file(self) -> str | None:
        """The `credential_file` argument for an SDK client; None makes it read the environment. Raises Failure."""
        if self.credential is None:
            return ""
        return str(self.credential.file) if self.credential.file else None

    @property
    def timeout_ms(self) -> int:
        """The total timeout of one request."""
        timeout_ms: int = self.settings.get("timeout", DEFAULT_TIMEOUT_MS)
        return timeout_ms

    def require_safe_for_credentials(self) -> None:
        """Raise Failure unless a credential may be sent to the servers."""
        if tls_of(self._options) is None:
            with usage_errors():
                check_local(self.servers, "Pass --tls-ca.")

    def client(self, **options: Any) -> Tally:  # noqa: ANN401 - further arguments of Tally
        """Return an SDK client with the global options, whose warnings go to stderr. Raises like `reader`."""
        from tallymq.client import Tally

        logging.getLogger("tallymq").addHandler(self._warnings)
        timeout_s = min(TIMEOUT_S_MAX, self.timeout_ms / 1000)
        return Tally(
            f"tally://{','.join(self.servers)}",
            timeout_s=timeout_s,
            shutdown_timeout_s=timeout_s,
            tls=checked_tls(self._options),
            client=CLIENT,
            cluster=self.cluster,
            forwarding=self.forwarding,
            credential_file=self.credential_file,
            **options,
        )

    def say_missing(self, shards: Sequence[int]) -> None:
        """Name the shards that a reply leaves out, if any."""
        if shards:
            self.printer.say(f"Leaving out shard {', '.join(map(str, shards))}: it has no leader.")

    @property
    def changing(self) -> bool:
        """Whether a change was requested and not yet answered."""
        return "_loop" in self.__dict__ and self._loop.changing

    def close(self) -> None:
        """Close what was opened."""
        logging.getLogger("tallymq").removeHandler(self._warnings)
        if "_loop" in self.__dict__:
            self._loop.close()

    def tls_files(self) -> dict[str, str]:
        """Return the TLS paths in the form that `tallymq.cli.bench.load` takes. Raises a usage error like `reader`."""
        tls = tls_of(self._options)
        files = (tls.ca, tls.certificate, tls.key) if tls else (None, None, None)
        names = ("tls_ca", "tls_certificate", "tls_key")
        return {name: str(path) if path else "" for name, path in zip(names, files, strict=True)}


class _Warnings(logging.Handler):
    """Prints the SDK's warnings as remarks, and the fallback to forwarding only once."""

    def __init__(self, run: Run) -> None:
        super().__init__(logging.WARNING)
        self._run = run
        self._has_fallen_back = False

    def emit(self, record: logging.LogRecord) -> None:
        is_fallback = record.msg.startswith("Forwarding through")
        if not (is_fallback and self._has_fallen_back):
            self._run.printer.say(plain_text(record.getMessage()))
        self._has_fallen_back |= is_fallback


def tls_of(options: Mapping[str, Any]) -> Tls | None:
    """Return the TLS files among global options. Raises a usage error if they conflict."""
    ca, certificate, key = (options.get(name) for name in ("tls_ca", "tls_cert", "tls_key"))
    if (certificate is None) != (key is None):
        raise click.UsageError("--tls-cert and --tls-key go together.")
    if certificate is not None and ca is None:
        raise click.UsageError("--tls-cert needs --tls-ca: an unverified server must not be trusted.")
    return Tls(ca, certificate, key) if ca is not None else None


def checked_tls(options: Mapping[str, Any]) -> Tls | None:
    """Like `tls_of`, and raise a usage failure that names a file which is not readable PEM."""
    tls = tls_of(options)
    for path in (tls.ca, tls.key, tls.certificate) if tls else ():
        try:
            if path is not None and b"-----BEGIN " not in Path(path).read_bytes():
                raise Failure(Exit.USAGE, f"{path} is not a PEM file: it has no certificate or key in UTF-8.")
        except OSError as error:
            raise Failure(Exit.USAGE, f"{path} cannot be read: {error.strerror}.") from error
    return tls


def parameters[Function: Callable[..., object]](*decorators: Callable[[Any], Any]) -> Callable[[Function], Function]:
    """Return one decorator that adds these arguments and options, in this order."""
    return lambda function: reduce(lambda command, add: add(command), reversed(decorators), function)


yes_option = click.option("--yes", is_flag=True, help="Do not ask.")
dry_run_option = click.option("--dry-run", is_flag=True, help="Only show what would be done.")
pass_run = click.make_pass_decorator(Run)


def _remember(ctx: click.Context, param: click.Parameter, value: object) -> None:
    if value is not None and param.name is not None:
        run = ctx.ensure_object(Run)
        run.settings[param.name] = value
        if ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
            run.flags[param.name] = value


def complete_context(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    """Return the names of contexts for shell completion."""
    try:
        return sorted(name for name in read_contexts().contexts if name.startswith(incomplete))
    except Failure:
        return []


type Kind = Callable[[str], object] | click.Choice[str]


def global_options(*, hidden: bool) -> list[click.Option]:
    """Return the options every command takes; the environment is read once, at the root."""

    def option(*names: str, kind: Kind, variable: str, text: str) -> click.Option:
        return click.Option(
            names,
            type=kind,
            help=text,
            envvar=None if hidden else variable,
            show_envvar=True,
            hidden=hidden,
            expose_value=False,
            callback=_remember,
            shell_complete=complete_context if "--context" in names else None,
        )

    return [
        option(
            "--context",
            kind=str,
            variable="TALLYMQ_CONTEXT",
            text="Saved connection options to use; '' for none.  [default: the current context]",
        ),
        option(
            "--server",
            kind=servers,
            variable="TALLYMQ_SERVER",
            text=f"Servers to ask, in turn: host:port,...  [default: 127.0.0.1:{CLIENT_PORT}]",
        ),
        option(
            "--cluster",
            kind=cluster,
            variable="TALLYMQ_CLUSTER",
            text="Expected cluster name; nodes of other clusters reject the call.  [default: any]",
        ),
        option("--tls-ca", kind=str, variable="TALLYMQ_TLS_CA", text="CA of the cluster (PEM file); turns TLS on."),
        option("--tls-cert", kind=str, variable="TALLYMQ_TLS_CERT", text="Client certificate (PEM file)."),
        option("--tls-key", kind=str, variable="TALLYMQ_TLS_KEY", text="Key of the client certificate (PEM file)."),
        option(
            "--credential-file",
            kind=str,
            variable=FILE_VARIABLE,
            text="File with an access key or a JWT; or put the value in TALLYMQ_CREDENTIAL.",
        ),
        option(
            "--forwarding",
            kind=click.Choice(FORWARDING_MODES, case_sensitive=False),
            variable="TALLYMQ_FORWARDING",
            text="Let the server forward calls to other nodes; auto: if they cannot be reached.  [default: auto]",
        ),
        option(
            "--timeout",
            kind=timeout,
            variable="TALLYMQ_TIMEOUT",
            text="Total timeout of one request.  [default: 10s]",
        ),
        option(
            "-o",
            "--output",
            kind=click.Choice(["table", "json"]),
            variable="TALLYMQ_OUTPUT",
            text="Tables for people, or JSON for programs.  [default: table]",
        ),
    ]


class _WholeSummary(click.Command):
    """A command whose summary, the first sentence of its help, is never cut short."""

    def get_short_help_str(self, limit: int = 0) -> str:
        """Return the summary, whatever the limit. A listing wraps it."""
        return super().get_short_help_str(sys.maxsize)


class Command(_WholeSummary):
    """A command whose help ends with examples and which takes the global options too."""

    def __init__(self, *args: Any, examples: Sequence[str] = (), **kwargs: Any) -> None:  # noqa: ANN401 - handed to click
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.params.extend(global_options(hidden=True))

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples, each on a line of its own."""
        _write_examples(self.examples, formatter)
        formatter.write_paragraph()
        formatter.write_text("Global options (see `tallymq --help`) are accepted here too.")


class Group(_WholeSummary, click.Group):
    """A group of commands, or the program itself."""

    command_class = Command

    def __init__(self, *args: Any, examples: Sequence[str] = (), **kwargs: Any) -> None:  # noqa: ANN401 - handed to click
        super().__init__(*args, **kwargs)
        self.examples = examples

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples, each on a line of its own."""
        _write_examples(self.examples, formatter)


def _write_examples(examples: Sequence[str], formatter: click.HelpFormatter) -> None:
    if examples:
        with formatter.section("Examples" if len(examples) > 1 else "Example"):
            for example in examples:
                formatter.write(f"{'':>{formatter.current_indent}}{example}\n")


def confirm(question: str, *, yes: bool, warning: str = "") -> None:
    """Ask for confirmation. Raises Failure on no, and a usage error without a terminal.

    `yes` skips the question, but not the `warning` before it.
    """
    if warning:
        click.get_current_context().ensure_object(Run).printer.say(f"Warning: {warning}")
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.UsageError("This needs confirmation, but there is no terminal; pass --yes.")
    if not click.confirm(question, err=True):
        raise Failure(Exit.FAILURE, "Given up.", definite=True)


def for_each(run: Run, targets: Sequence[str], act: Callable[[str], Item], columns: Sequence[Column]) -> list[Item]:
    """Act on each target, printing each failure as it happens, and stop once the broker is unavailable.

    The items of those that succeeded are printed at the end, also after a failure or Ctrl-C. Raises the failure itself
    for a single target, and PartlyDone for several.
    """
    failures: list[Failure] = []
    done: list[Item] = []
    try:
        for place, target in enumerate(targets):
            try:
                done.append(act(target))
            except Failure as failure:
                if len(targets) == 1:
                    raise
                # Name the target, but only once.
                failure.message = f"{target}: {failure.message.removesuffix(f' ({target})')}"
                run.printer.failure(failure)
                failures.append(failure)
                if failure.exit is Exit.UNAVAILABLE:
                    skipped = len(targets) - place - 1
                    run.printer.say(f"{skipped} more not tried." if skipped else "Nothing more to try.")
                    break
    finally:
        run.printer.list(done, columns, "")
    if not failures:
        return done
    if not done:
        raise PartlyDone(failures[0].exit, "Nothing was done.")
    raise PartlyDone(Exit.PARTLY_DONE, f"{len(done)} of {len(targets)} done.")


names_to_delete = parameters(
    click.argument("names", type=valid_text, nargs=-1, required=True, metavar="NAME..."), yes_option, pass_run
)


def delete_each(run: Run, names: Sequence[str], remove: Callable[[str], object], question: str, *, yes: bool) -> None:
    """Ask `question` with the names for its braces, delete each, and print what was deleted. Raises like `for_each`."""
    confirm(question.format(", ".join(names)), yes=yes)

    def act(name: str) -> Item:
        remove(name)
        return {"name": name, "deleted": True}

    for_each(run, names, act, (Column("DELETED", "name"),))
