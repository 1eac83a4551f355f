"""Turns a docstring into Markdown: its indented examples become code, and its Google-style sections become lists.

A section is a line such as `Args:`, followed by indented lines. In `Args:`, `Attributes:` and `Raises:` each entry
begins with `name: `, and its further lines are indented more.
"""

import re
import textwrap
from collections.abc import Iterator

LIST_TITLES = {"Args": "Arguments", "Attributes": "Attributes", "Raises": "Raises"}
"""The sections that have named entries, each with its title on the page."""
TEXT_TITLES = ("Returns", "Yields")
"""The sections that are one text."""

_INDENTED_LINES = r"(?: {4}.*(?:\n+|\Z))+"
_SECTION = re.compile(rf"^({'|'.join([*LIST_TITLES, *TEXT_TITLES])}):\n({_INDENTED_LINES})", re.MULTILINE)
_EXAMPLE = re.compile(rf"(?<=\n\n){_INDENTED_LINES}")


def to_markdown(docstring: str) -> str:
    """Return the docstring as paragraphs, code blocks and lists. Raises `ValueError` for a malformed section."""
    text = re.sub(r":(?:meth|class|func):`", "`", docstring).replace("::\n", ":\n")
    return "\n\n".join(filter(None, _blocks(text)))


def to_line(docstring: str) -> str:
    """Return the docstring as one line of Markdown."""
    without_bullets = re.sub(r"(?m)^\* ", "", to_markdown(docstring))
    return " ".join(without_bullets.split())


def argument_names(docstring: str) -> list[str]:
    """Return the names that the section `Args:` describes, without stars."""
    bodies = [body for title, body in _SECTION.findall(docstring) if title == "Args"]
    return [name.lstrip("*") for body in bodies for names, _ in _entries(body) for name in names]


def _blocks(text: str) -> Iterator[str]:
    position = 0
    for section in _SECTION.finditer(text):
        yield _prose(text[position : section.start()])
        yield _section(*section.groups())
        position = section.end()
    yield _prose(text[position:])


def _prose(text: str) -> str:
    return _EXAMPLE.sub(lambda code: f"```\n{textwrap.dedent(code[0]).rstrip()}\n```\n\n", text).strip()


def _section(title: str, body: str) -> str:
    if title in TEXT_TITLES:
        return f"**{title}:** {' '.join(body.split())}"
    items = [f"* {', '.join(f'`{name}`' for name in names)}: {text}" for names, text in _entries(body)]
    return "\n".join([f"**{LIST_TITLES[title]}:**", "", *items])


def _entries(body: str) -> Iterator[tuple[list[str], str]]:
    """Yield the names and the text of each entry. One entry may describe several names, separated by commas."""
    for entry in re.split(r"\n(?=\S)", textwrap.dedent(body).strip()):
        found = re.fullmatch(r"([\w.*`]+(?:, [\w.*`]+)*): (.+)", " ".join(entry.split()))
        if found is None:
            raise ValueError(f"{entry!r} is no entry of a section: write `name: text`, and indent its further lines")
        names, text = found.groups()
        yield names.replace("`", "").split(", "), text
