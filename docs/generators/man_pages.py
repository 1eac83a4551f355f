"""Generates a man page for each command from its help: `python -m docs.generators.man_pages FOLDER`.

The pages are not kept in the repository. `./run deb` puts them into the Debian package.

click-man 0.6 would cut most summaries off after 45 characters, and reflow the examples, which then cannot be copied.
"""

import inspect
import re
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime
from pathlib import Path

import click

from docs.generators.cli_page import commands, description
from raftcluster.hosts.installation.paths import DIRECTORY, FILES, MARKS, OPTIONS
from raftcluster.internal.version import VERSION

PROGRAM = "raftcluster"
MANUAL = "/usr/share/doc/raftcluster"
"""The folder in which the Debian package keeps docs/."""
PATHS = {
    OPTIONS: "The options of the service, as variables. There is one variable for each option of `raftcluster serve`.",
    DIRECTORY: "The data and the keys of the node, and the held mail.",
    FILES: "The shared tables, for Postfix. They stay when you purge the package.",
    MARKS: "The record that this host was a member. It keeps the host from founding a second cluster.",
}
LITERAL = "\b\n"
"""With this mark, click keeps the lines of a paragraph as they are."""


def pages(main: click.Command, day: date) -> dict[str, str]:
    """Return the text of each man page by the name of its file, such as `raftcluster-greylist-explain.1`."""
    return {f"{_name(context)}.1": "\n".join(_page(context, day)) + "\n" for context, _ in commands(main, PROGRAM)}


def _page(context: click.Context, day: date) -> Iterator[str]:
    # The middle of the header stays empty, because a long name on both sides would overwrite it.
    yield f'.TH {_escaped(_name(context).upper())} 1 {day.isoformat()} "{PROGRAM} {VERSION}" ""'
    yield ".nh"  # A hyphen at the end of a line would look like a part of an option or a path.
    yield ".ad l"
    yield ".SH NAME"
    summary = _summary(context.command).replace("`", "").removesuffix(".")
    yield f"{_escaped(_name(context))} \\- {_escaped(summary[0].lower() + summary[1:])}"
    yield ".SH SYNOPSIS"
    yield f"\\fB{_escaped(_words(context))}\\fR {_escaped(' '.join(context.command.collect_usage_pieces(context)))}"
    yield ".SH DESCRIPTION"
    yield from _description(description(context.command))
    yield ".SH OPTIONS"
    yield from _options(context)
    if children := _children(context):
        yield ".SH COMMANDS"
        for child in children:
            yield from (".TP", _reference(child), _text(_summary(child.command)))
    if context.parent is None:
        yield from _sections_of_program()
    yield '.SH "SEE ALSO"'
    yield from _see_also(context)


def _description(help_text: str) -> Iterator[str]:
    for number, paragraph in enumerate(inspect.cleandoc(help_text).split("\n\n")):
        if number:
            yield ".PP"
        if paragraph.startswith(LITERAL):
            yield from (".nf", *map(_escaped, paragraph.removeprefix(LITERAL).splitlines()), ".fi")
        else:
            yield _text(paragraph)


def _options(context: click.Context) -> Iterator[str]:
    options = [each for each in context.command.get_params(context) if isinstance(each, click.Option)]
    for names, meaning in filter(None, (each.get_help_record(context) for each in options)):
        bold_names = re.sub(r"(?<!\S)\\-[^\s,]+", r"\\fB\g<0>\\fR", _escaped(names))
        yield from (".TP", bold_names, _text(meaning))
    if context.parent is not None:
        yield ".PP"
        yield _text(f"The options of `{PROGRAM}` itself, such as `--dir`, go before the name of the command.")


def _sections_of_program() -> Iterator[str]:
    yield '.SH "EXIT STATUS"'
    yield _text("The status is 0 on success, and 2 if the command line is wrong.")
    yield _text("The manual lists all other codes in docs/reference/exit-codes.md.")
    yield ".SH FILES"
    for path, meaning in PATHS.items():
        yield from (".TP", f"\\fI{_escaped(path)}\\fR", _text(meaning))


def _see_also(context: click.Context) -> Iterator[str]:
    """Yield the groups above the command, the other commands of its group, and the place of the manual."""
    related = _ancestors(context)
    if len(related) > 1:
        related += [each for each in _children(related[-1]) if each.command is not context.command]
    if related:
        yield ",\n".join(map(_reference, related))
        yield ".PP"
    yield _text(f"The manual begins at {MANUAL}/docs/index.md.")
    yield _text(f"A path that begins with docs/ is relative to {MANUAL}.")


def _ancestors(context: click.Context) -> list[click.Context]:
    return [] if context.parent is None else [*_ancestors(context.parent), context.parent]


def _children(context: click.Context) -> list[click.Context]:
    below = commands(context.command, _words(context), context.parent)
    return [each for each, _ in below if each.parent is not None and each.parent.command is context.command]


def _words(context: click.Context) -> str:
    return " ".join(str(each.info_name) for each in [*_ancestors(context), context])


def _name(context: click.Context) -> str:
    return _words(context).replace(" ", "-")


def _reference(context: click.Context) -> str:
    return f"\\fB{_escaped(_name(context))}\\fR(1)"


def _summary(command: click.Command) -> str:
    """Return the first sentence of the command's help."""
    return command.get_short_help_str(limit=sys.maxsize)


def _text(prose: str) -> str:
    """Return a paragraph as one line of roff, with the words between backticks in bold."""
    return re.sub(r"\\\(ga(.+?)\\\(ga", r"\\fB\1\\fR", _escaped(" ".join(prose.split())))


def _escaped(line: str) -> str:
    """Return a line that roff prints as it is, so that a reader can copy a command from the page."""
    signs = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "^": r"\(ha", "~": r"\(ti"}
    escaped = "".join(signs.get(each, each) if each.isascii() else f"\\[u{ord(each):04X}]" for each in line)
    return rf"\&{escaped}" if escaped.startswith(".") else escaped


if __name__ == "__main__":
    from raftcluster.cli.main import main

    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit("usage: python -m docs.generators.man_pages FOLDER")
    folder = Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in pages(main, datetime.now(UTC).date()).items():
        (folder / name).write_text(text)
