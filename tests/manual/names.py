"""Every option, setting and variable, read from the source, under the page of the site that must explain it.

A page's name may be a pattern, if any of several pages will do.
"""

import dataclasses
import inspect
import re
import typing
from annotationlib import Format
from collections.abc import Iterator
from importlib import import_module

import click

import tallymq
from docs.site.stage import MODULE_ROW, REFERENCE
from tallymq.cli.program import root
from tallymq.service.__main__ import parsers
from tallymq.service.config.loading import SETTINGS
from tests.clients.node import options
from tests.support.paths import ROOT
from tests.support.project_files import files

JAVA = ROOT / "clients/java"
CORE = JAVA / "core/src/main/java/tallymq"
STARTER = JAVA / "starter/src/main/java/tallymq/spring"
GO_STRUCTS = "Config|HandlerOptions|RetryPolicy|TopicOptions|Message"
NOT_VARIABLES = {
    "TALLYMQ_PORT",  # A docstring's example of a mistake.
    "TALLYMQ_POSITION",  # These two are properties of RocketMQ's messages.
    "TALLYMQ_OMITTED_PROPERTIES",
}

Names = dict[str, set[str]]


def found(pattern: str, text: str) -> set[str]:
    """Return a pattern's matches. There must be some, or the source has changed its form."""
    matches = set(re.findall(pattern, text, re.MULTILINE))
    assert matches, pattern
    return matches


def flags(command: click.Command) -> Iterator[str]:
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            yield from (name for name in (*option.opts, *option.secondary_opts) if name.startswith("--"))


def command_line() -> Names:
    names = {"docs/commands/tallymq": set(flags(root))}
    for name, noun in root.commands.items():
        verbs = getattr(noun, "commands", {}).values()
        names[f"docs/commands/{name}"] = {flag for command in (noun, *verbs) for flag in flags(command)}
    return names


def server() -> Names:
    usage = "".join(parser.format_usage() for parser in parsers())
    return {
        "docs/commands/tallymqd": found(r"--[\w-]+", usage),
        "docs/configuration": {name for each in SETTINGS for name in (each.name, each.variables[0])},
    }


def variables() -> set[str]:
    """Return the variables that the programs and libraries mention, except those of the table of settings."""
    folders = ("sdk", "service", "clients/go", "clients/java/core/src/main", "clients/java/starter/src/main")
    sources = files(*folders, "clients/node/src", suffixes=(".py", ".go", ".java", ".ts"))
    text = "".join(path.read_text("utf-8") for path in sources if "integration" not in path.parts)
    earlier = {name for each in SETTINGS for name in each.variables[1:]}
    current = {each.variables[0] for each in SETTINGS}
    own = found(r"\b_?TALLYMQ_[A-Z_]*[A-Z]\b", text)
    of_other_tools = found(r'os\.environ\.\w+\("(\w+)"', text)
    return (own | earlier | of_other_tools) - current - NOT_VARIABLES


def go() -> set[str]:
    text = "".join(path.read_text("utf-8") for path in (ROOT / "clients/go").glob("*.go"))
    structs = found(rf"^type (?:{GO_STRUCTS}|\w+Options) struct {{\n((?:\t.*\n|\n)+)", text)
    return {name for fields in found(r"^\t([A-Z]\w*(?:, \w+)*) ", "".join(structs)) for name in fields.split(", ")}


def java() -> set[str]:
    return {
        *found(r"public Builder (\w+)\(", (CORE / "TallyClient.java").read_text("utf-8")),
        *found(r"public Subscription (\w+)\(", (CORE / "Subscription.java").read_text("utf-8")),
        *found(r"public Message (with\w+)\(", (CORE / "Message.java").read_text("utf-8")),
        *found(r"^    [\w\[\]]+ (\w+)\(\)", (STARTER / "TallyListener.java").read_text("utf-8")),
    }


def nodejs() -> set[str]:
    return {option for section in options.SOURCES for option in options.declared(section)}


def spring(record: str) -> set[str]:
    """Return the properties of one record of TallyProperties.java, and of the records in it."""
    text = re.sub(r"/\*.*?\*/", "", (STARTER / "TallyProperties.java").read_text("utf-8"), flags=re.DOTALL)
    records = dict(re.findall(r"record (\w+)\((.*?)\) {", text, re.DOTALL))

    def properties(record: str, prefix: str) -> Iterator[str]:
        for kind, field in found(r"([\w<>]+) (\w+)(?:,|$)", records[record]):
            name = prefix + re.sub("([A-Z])", r"-\1", field).lower()
            yield from properties(kind, f"{name}.") if kind in records else [name]

    return set(properties(record, ""))


def frameworks() -> Names:
    """Return the settings of Django, its tasks and Celery. They are read as text, since an import needs a project."""
    django = (ROOT / "sdk/django/client.py").read_text("utf-8").partition("\nOPTIONS = ")[2].partition("\n_lock")[0]
    worker = (ROOT / "sdk/django/management/commands/tallymq_worker.py").read_text("utf-8")

    def fields(path: str) -> set[str]:
        return found(r"^    (\w+): .* = ", (ROOT / path).read_text("utf-8").partition("\nclass Options")[2])

    return {
        "docs/guides/django": found(r'"([A-Z_]+)"', django),
        "docs/guides/django*": found(r'"(--[\w-]+)"', worker),
        "docs/guides/django-tasks": {name.upper() for name in fields("sdk/django/tasks/options.py")},
        "docs/guides/celery": fields("sdk/celery/options.py"),
    }


def in_markdown() -> Names:
    """Return the names that the manual's Markdown explains, whether written or generated."""
    libraries = {
        "docs/guides/go-options": go(),
        "docs/guides/java-options": java(),
        "docs/guides/java": spring("TallyProperties") | spring("Topic"),
        "docs/guides/node-options": nodejs(),
        "docs/variables": variables(),
    }
    return command_line() | server() | frameworks() | libraries


def in_docstrings() -> Names:
    """Return the arguments and options of the Python client, which the site takes from its docstrings."""
    names = {*keywords(tallymq.Retry), *keywords(tallymq.Tls)}
    for module in map(import_module, found(MODULE_ROW.pattern, REFERENCE.read_text("utf-8"))):
        own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", own):
            if not name.startswith("_"):
                names.update(python_options(getattr(module, name)))
    return {"api/*": names}


def python_options(value: object) -> list[str]:
    """Return the options of a function, or of a class and its methods. Programs do not construct errors and results."""
    if typing.is_typeddict(value):
        return list(value.__annotations__)
    if inspect.isfunction(value):
        return keywords(value)
    if not inspect.isclass(value) or issubclass(value, Exception):
        return []
    methods = dict(inspect.getmembers(value, inspect.isfunction))
    public = [method for name, method in methods.items() if not name.startswith("_")]
    # Celery documents the methods that InboxTask inherits.
    public = [method for method in public if method.__module__.startswith("tallymq")]
    if "__init__" in methods and not dataclasses.is_dataclass(value):
        public.append(methods["__init__"])
    return [name for method in public for name in keywords(method)]


def keywords(function: typing.Callable[..., object]) -> list[str]:
    """Return the arguments that a caller may leave out, or must name."""
    return [
        each.name
        for each in inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
        if each.kind is each.KEYWORD_ONLY or each.default is not each.empty
    ]
