"""Writes the pages of the commands from the programs' own help, so that the two cannot differ."""

import inspect
import os
import re
from unittest import mock

import click

from tallymq.cli.program import NOUNS, NOUNS_BY_TASK, PROGRAM, root
from tallymq.service.__main__ import parsers

SERVER = "tallymqd"
OPTION = r"(?<![\w-])(?:--\w[\w-]*|-[a-z]\b)"
SPECIAL = re.compile(rf"(?P<code>`[^`]+`)|(?P<name>{OPTION}|TALLYMQ_\w+)|(?P<markup>[\\*<>\[\]&])")
GLOBAL_OPTIONS = f"The [global options]({PROGRAM}.md) apply too."
# Click leaves a paragraph unwrapped if it begins with this line.
VERBATIM = "\b\n"


def pages() -> dict[str, str]:
    """Return the Markdown of each page, by its name."""
    program = click.Context(root, info_name=PROGRAM, **root.context_settings)
    found = {PROGRAM: "\n\n".join(_section(program, "#"))}
    for noun in NOUNS:
        context = click.Context(noun, program, noun.name)
        parts = [*_section(context, "#"), GLOBAL_OPTIONS]
        if isinstance(noun, click.Group):
            for name in noun.list_commands(context):
                parts += _section(click.Context(noun.commands[name], context, name), "##")
        found[str(noun.name)] = "\n\n".join(parts)
    return found | {SERVER: _server_page()}


def contents(folder: str) -> str:
    """Return a section that links to the pages in this folder."""
    lines = ["## Every command and option", ""]
    for task, nouns in NOUNS_BY_TASK.items():
        links = ", ".join(f"[`{noun.name}`]({folder}/{noun.name}.md)" for noun in nouns)
        lines.append(f"- **{task}:** {links}")
    lines.append(f"- **The global options:** [`{PROGRAM}`]({folder}/{PROGRAM}.md)")
    lines.append(f"- **The server:** [`{SERVER}`]({folder}/{SERVER}.md)")
    return "\n".join(lines)


def _section(context: click.Context, level: str) -> list[str]:
    """Return the paragraphs that describe one command."""
    command = context.command
    usage = " ".join((context.command_path, *command.collect_usage_pieces(context)))
    parts = [f"{level} {context.command_path}", _block(usage, "text")]
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        is_verbatim = paragraph.startswith(VERBATIM)
        parts.append(_block(paragraph.removeprefix(VERBATIM), "text") if is_verbatim else _escaped(paragraph))
    # Arguments and hidden options have no record.
    options = [each for each in command.params if isinstance(each, click.Option)]
    if records := [record for option in options if (record := option.get_help_record(context))]:
        rows = [_row(*record) for record in records]
        parts.append("\n".join(["| option | meaning |", "| --- | --- |", *rows]))
    if examples := getattr(command, "examples", ()):
        parts.append(_block("\n".join(examples), "sh"))
    return parts


def _row(synopsis: str, meaning: str) -> str:
    cells = (_escaped(cell).replace("|", r"\|") for cell in (synopsis, meaning))
    return f"| {' | '.join(cells)} |"


def _escaped(text: str) -> str:
    """Return help text as one line of Markdown. Options become code, or Sphinx would turn their hyphens into a dash."""

    def replace(found: re.Match[str]) -> str:
        if found["name"]:
            return f"`{found['name']}`"
        return found["code"] or f"\\{found['markup']}"

    return SPECIAL.sub(replace, text.replace("\n", " "))


def _block(text: str, language: str) -> str:
    return f"```{language}\n{text.rstrip()}\n```"


def _server_page() -> str:
    # Otherwise argparse would follow the terminal in which the site is built.
    with mock.patch.dict(os.environ, COLUMNS="90", NO_COLOR="1", PYTHON_COLORS="0"):
        server, *commands = parsers()
        parts = [f"# {SERVER}", "[Configuration](../configuration.md) lists the settings."]
        parts.append(_block(server.format_help(), "text"))
        for command in commands:
            parts += [f"## {command.prog}", _block(command.format_help(), "text")]
    return "\n\n".join(parts)
