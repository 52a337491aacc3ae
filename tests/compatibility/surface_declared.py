"""The part of the public surface that the code declares: Python names, CLI options, settings and protobuf."""

import ast
import dataclasses
import enum
import importlib
import inspect
import pkgutil
import textwrap
import typing

import click

from tests.compatibility import internals
from tests.compatibility.comparison import REQUIRED, bases, signature
from tests.proto import fingerprint

# Public names besides each module's __all__.
MODULES = {
    "tallymq": "",
    "tallymq.admin": "",
    "tallymq.celery": "",
    "tallymq.celery.sqlalchemy": "Sessions",
    "tallymq.cli": "",
    "tallymq.databases.alembic": "",
    "tallymq.databases.schema": "statements",
    "tallymq.django": "",
    "tallymq.doctor": "",
    "tallymq.exceptions": "AlreadyCommitted AlreadyDecided AlreadyRolledBack ClosedError ConfigurationError "
    "DecodeError ForkedHandleError HandleExpired MemoryFull OutcomeUnknown Refused SimulatedCrash StaleAttempt "
    "FilterConflict IllegalFilter SagaExists TallyError Unavailable UnknownTopic",
    "tallymq.types": "Body Decision DeliveryPath Duration Encoder HalfMessage Headers Message MessageOptions Receipt "
    "Decline Health Postpone Reject Retry RetryLater RunningHandler SubscribeOptions Time Tls",
    "tallymq.tracing": "",
    "tallymq.memory": "",
    "tallymq.sagas": "",
}
# Further import paths. Only their existence is recorded.
ALIASES = {
    "tallymq.aio": "AsyncHalf AsyncTally AsyncTransaction",
    "tallymq.client": "Half Tally Transaction",
    "tallymq.django.management.commands.tallymq_worker": "Command",
    "tallymq.proto.admin_pb2": "DESCRIPTOR",
    "tallymq.proto.admin_pb2_grpc": "AdminStub",
    "tallymq.proto.broker_pb2": "DESCRIPTOR",
    "tallymq.proto.broker_pb2_grpc": "BrokerStub",
    "tallymq.proto.messaging_pb2": "DESCRIPTOR",
    "tallymq.proto.messaging_pb2_grpc": "MessagingStub",
    "tallymq.receiving": "AsyncReceivedMessage AsyncReceiver ReceivedMessage Receiver",
}
# Only the client creates these, so their constructors are internal. So are those in tallymq.admin.
NOT_CONSTRUCTED = {
    "AsyncHalf", "AsyncReceivedMessage", "AsyncReceiver", "AsyncTransaction", "Half", "ReceivedMessage", "Receiver",
    "AsyncSaga", "DjangoSaga", "Saga", "Sent", "Transaction",
}  # fmt: skip
# The instance attributes of these hold internal objects and are not documented.
OPAQUE = {"AsyncTally", "Tally"}
# Called only by the client's own modules, despite their names.
HOOKS = {"channels", "forked"}
# The same for single classes: only Celery and its transport use these members.
CLASS_HOOKS = {"InboxTask": {"Request"}, "Sessions": {"client", "in_transaction", "publish", "transaction"}}
PROTOCOL_METHODS = {
    "__enter__", "__exit__", "__aenter__", "__aexit__", "__call__", "__iter__", "__aiter__", "__next__", "__anext__",
    "__len__",
}  # fmt: skip
EXCEPTION_FACTS = ("code", "name", "definite", "retryable")


def declared() -> dict:
    found = {
        f"protobuf {name}": fact for file in fingerprint.PUBLIC for name, fact in fingerprint.of_file(file).items()
    }
    found |= {f"exit code {code.name}": code.value for code in internals.Exit}
    return found | _python() | _django() | _tasks() | command(internals.CLI_ROOT, "cli tallymq") | _settings()


def _python() -> dict:
    found = {}
    for path, more in (MODULES | ALIASES).items():
        module = importlib.import_module(path)
        for name in (*getattr(module, "__all__", ()), *more.split()):
            if hasattr(module, name):
                key = f"python {path}.{name}"
                found |= python_object(key, getattr(module, name)) if path in MODULES else {key: "exists"}
    return found


def python_object(key: str, value) -> dict:
    """Describe a class, a function or a constant."""
    if inspect.isclass(value):
        return _class(key, value)
    return _function(key, value, bound=False) if inspect.isfunction(value) else {key: "exists"}


def _function(key: str, function, *, bound: bool) -> dict:
    variants = typing.get_overloads(function) or [function]
    return {
        key: "coroutine function" if inspect.iscoroutinefunction(function) else "function",
        f"{key}()": {"calls": [signature(each, bound=bound) for each in variants]},
    }


def _class(key: str, kind: type) -> dict:
    found: dict = {key: "class"}
    if issubclass(kind, enum.Enum):
        return found | {f"{key}.{name}": member.value for name, member in kind.__members__.items()}
    if typing.is_typeddict(kind):
        keys = {"at_least": sorted(kind.__annotations__)}
        return found | {f"{key} keys": keys, f"{key} required keys": {"at_most": sorted(kind.__required_keys__)}}
    if issubclass(kind, BaseException):
        found[f"{key} bases"] = {"at_least": bases(kind)}
        found |= {f"{key}.{name} value": getattr(kind, name) for name in EXCEPTION_FACTS if hasattr(kind, name)}
    if kind.__name__ not in NOT_CONSTRUCTED and not key.startswith("python tallymq.admin."):
        found[f"{key}()"] = {"calls": [signature(kind.__init__, bound=True)]}
    hooks = HOOKS | CLASS_HOOKS.get(kind.__name__, set())
    ours = [base for base in reversed(kind.__mro__) if base.__module__.partition(".")[0] in ("tallymq", "tests")]
    for base in ours:
        for name in sorted({*vars(base), *(() if kind.__name__ in OPAQUE else _instance_attributes(base))}):
            if name in hooks or (name.startswith("_") and name not in PROTOCOL_METHODS):
                continue
            member = getattr(kind, name, None)
            if inspect.isfunction(member) or inspect.ismethod(member):
                is_plain = not isinstance(inspect.getattr_static(kind, name), staticmethod | classmethod)
                found |= _function(f"{key}.{name}", member, bound=is_plain)
            else:
                found[f"{key}.{name}"] = "attribute"
    return {name: fact for name, fact in found.items() if not name.endswith(("exit__()", "enter__()"))}


def _instance_attributes(kind: type) -> set[str]:
    if dataclasses.is_dataclass(kind):
        return {field.name for field in dataclasses.fields(kind)}
    if not inspect.isfunction(vars(kind).get("__init__")):
        return set()
    nodes = ast.walk(ast.parse(textwrap.dedent(inspect.getsource(kind.__init__))))
    stores = (node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store))
    return {node.attr for node in stores if ast.unparse(node.value) == "self"}


def _django() -> dict:
    migrations = importlib.import_module("tallymq.django.migrations")
    worker = importlib.import_module("tallymq.django.management.commands.tallymq_worker").Command()
    usage = worker.create_parser("manage.py", "tallymq_worker").format_usage()
    saga = typing.get_type_hints(importlib.import_module("tallymq.django").saga)["return"]
    return python_object("django saga", saga) | {
        "django settings": {"at_least": sorted(internals.DJANGO_SETTINGS)},
        "django migrations": {"at_least": sorted(each.name for each in pkgutil.iter_modules(migrations.__path__))},
        "django tallymq_worker options": {
            "at_least": [name for name in ("--group", "--queue", "--topic") if name in usage]
        },
    }


def _tasks() -> dict:
    migrations = importlib.import_module("tallymq.django.tasks.migrations")
    names = sorted(each.name for each in pkgutil.iter_modules(migrations.__path__))
    found = {"django tasks migrations": {"at_least": names}}
    for what, path in internals.TASK_OPTIONS.items():
        fields = dataclasses.fields(pkgutil.resolve_name(path))
        for each in fields:
            is_required = each.default is dataclasses.MISSING
            found[f"{what} option {each.name} default"] = REQUIRED if is_required else each.default
    return found


def command(node: click.Command, key: str) -> dict:
    """Describe a command with its options, arguments and subcommands."""
    found: dict = {}
    required = []
    position = 0
    for parameter in node.params:
        if isinstance(parameter, click.Argument):
            position += 1
            names = [f"argument {position}"]
        else:
            names = [*parameter.opts, *parameter.secondary_opts]
        required += names[:1] if parameter.required else []
        for name in names:
            found |= _parameter(f"{key} {name}", parameter)
    found[f"{key} requires"] = {"at_most": required}
    for name, child in getattr(node, "commands", {}).items():
        found |= command(child, f"{key} {name}")
    return found


def _parameter(key: str, parameter: click.Parameter) -> dict:
    takes = ["no value" if getattr(parameter, "is_flag", False) else "a value"]
    takes += ["several"] if parameter.multiple or parameter.nargs == -1 else []
    variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or ()
    found: dict = {key: {"at_least": takes + [f"${name}" for name in variables]}}
    if isinstance(parameter.default, str | int | float) and parameter.default is not False:
        found[f"{key} default"] = parameter.default
    if isinstance(parameter.type, click.Choice):
        found[f"{key} choices"] = {"at_least": list(parameter.type.choices)}
    if isinstance(parameter.type, click.IntRange | click.FloatRange):
        found[f"{key} range"] = {"range": [parameter.type.min, parameter.type.max]}
    return found


def _settings() -> dict:
    found: dict = {}
    for setting in internals.SETTINGS:
        key = f"setting {setting.key}"
        found |= {f"{key} default": setting.default, f"{key} variable": setting.variable}
        if setting.high:
            found[f"{key} range"] = {"range": [setting.low, setting.high]}
        if setting.choices:
            found[f"{key} choices"] = {"at_least": list(setting.choices)}
    return found
