"""The programs and commands that are printed on the pages about replicated objects, in docs/python/."""

from __future__ import annotations

import re
import textwrap

from tests.support.checkout import ROOT

PAGES = ("ready-made", "queue", "tables", "commands", "watching", "batches", "asyncio", "changing-a-class")
"""The pages whose programs continue each other. They may import the tutorial's `limits.py`, and use an open `node`."""

_PARTS = {
    "tables": ("python/your-own-class", "## Tables", "## Commands and reads"),
    "commands": ("python/your-own-class", "## Commands and reads", "## Batches"),
    "ready-made": ("python/ready-made", "", "## Watching a table"),
    "watching": ("python/ready-made", "## Watching a table", None),
    "embed": ("python/embed", "", "## Worker processes"),
    "child-process": ("python/embed", "### A node in a child process", "### A node as a service of its own"),
    "own-service": ("python/embed", "### A node as a service of its own", "### The sockets of a service"),
    "gunicorn": ("reference/processes", "## The child of a ServiceProcess", "## Logging"),
    "asyncio": ("python/embed", "## asyncio", None),
    "extensions": ("python/extensions", "", "## The status page"),
    "status-page": ("python/extensions", "## The status page", None),
    "batches": ("python/your-own-class", "## Batches", None),
    "state-machines": ("reference/state-machines", "", None),
}
"""The tests treat each of these parts as a page. It has its file, its first heading, and the heading after its end."""


def text(page: str) -> str:
    """Return the Markdown of one of `_PARTS`, or of a page in docs/python/, whose name is given without `.md`."""
    file, first, after = _PARTS.get(page, (f"python/{page}", "", None))
    whole = (ROOT / "docs" / f"{file}.md").read_text()
    return whole[whole.index(first) : whole.index(after) if after else None]


def blocks(page: str, language: str = "python") -> list[str]:
    """Return the page's blocks of code in this language, including those that are nested in a list."""
    found = re.findall(r"^ *```(\w*)\n(.*?)^ *```", text(page), re.MULTILINE | re.DOTALL)
    return [textwrap.dedent(code) for kind, code in found if kind == language]


# The tutorial's three files, and the line that replaces one of `host.py` on real hosts.
LIMITS, TEST, HOST, PEERS = blocks("tutorial")
# The tutorial's commands: those of one terminal, and those that have a prompt for each of three.
MAKE_SECRET, STATUS = blocks("tutorial", "sh")
(IN_TERMINALS,) = (re.findall(r"\$ (.*)", each) for each in blocks("tutorial", ""))
# The commands that the tutorial gives in its sentences.
PYTEST, _ON_A_HOST = re.findall(r"`(\.venv/bin/.*?)`", text("tutorial"))
ON_HOSTS = [_ON_A_HOST.replace("NAME", name) for name in ("mx1", "mx2", "mx3")]
(APP_OPTION,) = re.findall(r"`(--app .*?)`", text("tutorial"))

INSTALL = blocks("mail-product", "sh")[0]
"""The installation, to which the tutorial refers, too."""

PRODUCT_FILES = dict(
    zip(re.findall(r"Save this as `(.*?)`", text("mail-product")), blocks("mail-product"), strict=True)
)
"""The files of the guide for a mail product, by name."""

DIALOGUE = re.findall(r"^\| \d \| `(.*?)` \| `(.*?)` \|$", text("tutorial"), re.MULTILINE)
"""What the reader of the tutorial types into each of the three processes, and what that process prints."""
