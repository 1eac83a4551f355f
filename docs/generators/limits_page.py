"""The generator of the configuration's table in docs/reference/limits.md. The rest of that page is written by hand."""

import re

from raftcluster.config import limits, machine, rules
from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB, MIB
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "limits.md"
SECTION = re.compile(r"^## Configuration\n.*?(?=^## )", re.MULTILINE | re.DOTALL)
VALUE_LEVELS = core_limits.NESTING - 5
"""The deepest nesting that `rules.pack_value` accepts, which is less than `NESTING - 4`."""
TEMPLATE = """## Configuration

<!-- `./run docs` generates this section from docs/generators/limits_page.py. -->

| what | at most |
|---|--:|
{rows}

"""


def page() -> str:
    """Return the committed page, with the present limits of the configuration in their section."""
    before, after = SECTION.split(PAGE.read_text())
    rows = "\n".join(f"| {what} | {most} |" for what, most in _configuration_limits().items())
    return before + TEMPLATE.format(rows=rows) + after


def _configuration_limits() -> dict[str, str]:
    return {
        "a key, without the `nodes/NAME/` of an override": f"{rules.CONFIG_KEY_BYTES:,} bytes",
        "a value, packed as msgpack": (
            f"{_size(limits.CONFIG_VALUE_BYTES)} and {limits.CONFIG_VALUE_ITEMS:,} items, nested ones included"
        ),
        "levels of nested lists and dicts in a value": f"{VALUE_LEVELS}",
        "the changes of a transaction, and its conditions": f"{limits.TRANSACTION_KEYS:,} each",
        "the values of a transaction together": (
            f"{_size(limits.TRANSACTION_BYTES)} and {limits.TRANSACTION_ITEMS:,} items"
        ),
        "revisions that are kept of one key; the newest is always kept": (
            f"{core_limits.HISTORY_REVISIONS:,} and {_size(machine.HISTORY_BYTES)}"
        ),
        f"revisions that are kept of one key if all are from the last {core_limits.HISTORY_SECONDS // 60} minutes": (
            f"{core_limits.HISTORY_BURST:,} and {_size(machine.HISTORY_BYTES)}"
        ),
        "changes that are kept in the log of all keys": f"{machine.CONFIG_CHANGES:,}",
    }


def _size(size: int) -> str:
    return f"{size / MIB:g} MiB" if size >= MIB else f"{size / KIB:g} KiB"
