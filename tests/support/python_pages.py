"""The programs and commands that are printed on the pages in docs/python/."""

import re
import textwrap

from tests.support.checkout import ROOT

PAGES = ("ready-made", "queue", "tables", "commands", "watching", "batches", "changing-a-class", "errors")
"""The pages whose programs continue each other. They may import `limits.py` and `shared.py`, and use an open `node`."""

_PARTS = {
    "first-class": ("your-own-class", "", "## Tables"),
    "tables": ("your-own-class", "## Tables", "## Commands and reads"),
    "commands": ("your-own-class", "## Commands and reads", "## Batches"),
    "batches": ("your-own-class", "## Batches", None),
    "ready-made": ("ready-made", "", "## A queue"),
    "queue": ("ready-made", "## A queue", "## Watching a table"),
    "watching": ("ready-made", "## Watching a table", None),
    "gunicorn": ("embed", "## A node in a child process", "## A node as a service of its own"),
    "own-service": ("embed", "## A node as a service of its own", "## A node in your own process"),
    "extensions": ("extensions", "", "## The status page"),
    "status-page": ("extensions", "## The status page", "## State machines"),
    "state-machines": ("extensions", "## State machines", None),
}
"""The tests treat each of these parts as a page. It has its file, its first heading, and the heading after its end."""


def text(page: str) -> str:
    """Return the Markdown of one of `_PARTS`, or of a page in docs/python/, whose name is given without `.md`."""
    file, first, after = _PARTS.get(page, (page, "", None))
    whole = (ROOT / "docs/python" / f"{file}.md").read_text()
    return whole[whole.index(first) : whole.index(after) if after else None]


def blocks(page: str, language: str = "python") -> list[str]:
    """Return the page's blocks of code in this language, including those that are nested in a list."""
    found = re.findall(r"^ *```(\w*)\n(.*?)^ *```", text(page), re.MULTILINE | re.DOTALL)
    return [textwrap.dedent(code) for kind, code in found if kind == language]


(LIMITS,) = blocks("first-class")
"""The file `limits.py`, on which the pages about your own classes build."""

INSTALL = blocks("tutorial", "sh")[0]
"""The tutorial's installation."""

PRODUCT_FILES = dict(zip(re.findall(r"Save this as `(.*?)`", text("tutorial")), blocks("tutorial"), strict=True))
"""The files of the tutorial's mail product, by name."""
