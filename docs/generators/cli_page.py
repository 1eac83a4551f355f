"""Generates docs/reference/cli.md from the commands: `python -m docs.generators.cli_page --write` after a change to cli/."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Iterator

import click

from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "cli.md"
WIDTH = 100
HEADER = """# Commands

Generated from the commands' own help by `python -m docs.generators.cli_page --write`. Exit codes: [exit-codes.md](exit-codes.md).
"""


def commands(
    command: click.Command, path: str, parent: click.Context | None = None
) -> Iterator[tuple[click.Context, str]]:
    """Every command below `command` and itself, each with its full name, in the order of the help."""
    context = click.Context(command, parent=parent, info_name=path.rpartition(" ")[2], terminal_width=WIDTH)
    yield context, path
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None, f"{path} lists {name} and has no such command"
            yield from commands(child, f"{path} {name}", context)


def page(main: click.Command) -> str:
    """The text of docs/reference/cli.md."""
    parts = [HEADER]
    for context, path in commands(main, "raftcluster"):
        usage = context.command.get_usage(context).removeprefix("Usage: ")
        parts.append(f"## {path}\n\n```\n{' '.join(usage.split())}\n```\n")
        parts.append(_prose(context.command.help or "") + "\n")
        options = [each for each in context.command.get_params(context) if isinstance(each, click.Option)]
        records = [record for each in options if (record := each.get_help_record(context))]
        if records:
            rows = [f"| `{_cell(names)}` | {_cell(' '.join(text.split()))} |" for names, text in records]
            parts.append("\n".join(["| option | meaning |", "|---|---|", *rows]) + "\n")
    return "\n".join(parts)


def _prose(text: str) -> str:
    """A docstring in Markdown. Paragraphs that click does not wrap, marked with \\b, become blocks of code."""
    return re.sub(r"\x08\n(.+?)(?=\n\n|\Z)", r"```\n\1\n```", inspect.cleandoc(text), flags=re.DOTALL)


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


if __name__ == "__main__":
    from raftcluster.cli.main import main

    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page(main))
    else:
        sys.exit("usage: python -m docs.generators.cli_page --write")
