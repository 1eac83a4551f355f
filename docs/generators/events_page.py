"""The generator of docs/reference/events.md, which it makes from the catalogue of events.

Run `python -m docs.generators.events_page --write` after a change to the catalogue.
"""

from __future__ import annotations

import sys

from tests.support.checkout import ROOT
from tests.support.program import EVENT_KINDS

PAGE = ROOT / "docs" / "reference" / "events.md"
HEADER = """# Events

Generated from the code by `python -m docs.generators.events_page --write`. \
Where events are recorded and how to search them:
[logs-and-events.md](../mail/mail-log.md#events). The journal has the id as `MESSAGE_ID`, without dashes.

| event | severity | fields | meaning | id |
|---|---|---|---|---|
"""


def page() -> str:
    """The text of docs/reference/events.md."""
    rows = [
        f"| `{each.name}` | {each.severity} | {_names(each.fields)} | {each.meaning} | `{each.id}` |\n"
        for each in EVENT_KINDS.values()
    ]
    return "".join([HEADER, *rows])


def _names(fields: tuple[str, ...]) -> str:
    return ", ".join(f"`{name}`" for name in fields) or "–"


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        sys.exit("usage: python -m docs.generators.events_page --write")
