"""The generator of docs/reference/exit-codes.md, which it makes from the classes of errors."""

from raftcluster import errors
from raftcluster.errors import RaftclusterError
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "exit-codes.md"
HEADER = """# Exit codes

This page lists the exit codes of `raftcluster`, and the Python exception that belongs to each of them. Use it when a
script has to react to a failure. The codes 4, 5, 6 and 20 tell you what became of a change.

A command that fails prints one line on standard error, which names the cause and the remedy. Its wording may change
between releases, but the error's code does not: `"code"` in the output of `--json`, and `error.code` in Python.
A `Rejected` or a `TryAgain` often has a more specific code than the one in this table.
A `TryAgain` exits with 4 if its code is `not-enabled` or `rejected`, or if a command has raised that very class.

| exit | code | class in `raftcluster.errors` | meaning |
|---|---|---|---|
| 0 | | | Done. |
| 1 | `error` | `RaftclusterError` | Any other error. |
| 2 | | | The command line is wrong. Nothing was tried. |
"""
FOOTER = """
`raftcluster postfix check` also exits with 16, if it finds an error or a warning.

`raftcluster health` is an exception: it uses the
[exit codes of monitoring plugins](../cluster/monitoring.md#health-check).

<!-- `./run docs` generates this page. -->
"""


def kinds(error: type[RaftclusterError] = RaftclusterError) -> list[type[RaftclusterError]]:
    """`error` and the classes of `raftcluster.errors` derived from it. One with several bases is listed once."""
    derived = [each for each in error.__subclasses__() if each.__module__ == errors.__name__]
    return list(dict.fromkeys([error, *(kind for each in derived for kind in kinds(each))]))


def page() -> str:
    """The text of docs/reference/exit-codes.md."""
    shown = sorted((each for each in kinds() if each is not RaftclusterError), key=lambda each: each.exit_code)
    rows = [f"| {each.exit_code} | `{each.code}` | `{each.__name__}` | {_summary(each)} |\n" for each in shown]
    return HEADER + "".join(rows) + FOOTER


def _summary(error: type[RaftclusterError]) -> str:
    """Return the first line of the class's docstring. The Python reference has the rest."""
    return (error.__doc__ or "").partition("\n")[0]
