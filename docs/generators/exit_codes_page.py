"""The generator of docs/reference/exit-codes.md, which it makes from the classes of errors.

Run `python -m docs.generators.exit_codes_page --write` after a change to them.
"""

from __future__ import annotations

import sys

from raftcluster import errors
from raftcluster.errors import RaftclusterError
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "exit-codes.md"
HEADER = """# Exit codes

Generated from the errors by `python -m docs.generators.exit_codes_page --write`. \
A command that fails prints one line on standard
error that names the cause and the remedy. `code` is stable (`error.code` in Python, `"code"` with `--json`); \
the text is not.

| exit | code | class in `raftcluster.errors` | meaning |
|---|---|---|---|
| 0 | | | Done. |
| 1 | `error` | `RaftclusterError` | Any other error. |
| 2 | | | The command line is wrong. Nothing was tried. |
"""
FOOTER = """
`./run` of a checkout exits with 3 when root has to install packages first. `raftcluster health` has the
[exit codes of monitoring plugins](../cluster/alarms.md#health-check).
"""


def kinds(error: type[RaftclusterError] = RaftclusterError) -> list[type[RaftclusterError]]:
    """`error` and the classes of `raftcluster.errors` derived from it. One with several bases is listed once."""
    derived = [each for each in error.__subclasses__() if each.__module__ == errors.__name__]
    return list(dict.fromkeys([error, *(kind for each in derived for kind in kinds(each))]))


def page() -> str:
    """The text of docs/reference/exit-codes.md."""
    shown = sorted((each for each in kinds() if each is not RaftclusterError), key=lambda each: each.exit_code)
    rows = [
        f"| {each.exit_code} | `{each.code}` | `{each.__name__}` | {' '.join((each.__doc__ or '').split())} |\n"
        for each in shown
    ]
    return HEADER + "".join(rows) + FOOTER


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        sys.exit("usage: python -m docs.generators.exit_codes_page --write")
