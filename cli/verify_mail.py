"""Printing of the `raftcluster verify` results for held mail."""

from collections.abc import Mapping
from typing import Any, Final

from raftcluster.cli import output
from raftcluster.cli.common import progress

_TABLE: Final = "quarantine.messages"
_PRINTED_EXAMPLES: Final = 5
_STATES: Final = ("intact", "damaged", "absent", "unchecked")
_KINDS: Final = {
    "single": "with one intact copy",
    "lost": "with no intact copy",
    "unknown": "with no intact copy on the members that answer",
}


def warn_of_unchecked_mail(report: Mapping[str, Any]) -> None:
    """Print a warning if the cluster has held mail, but `verify` did not check the message files."""
    if "held_mail" not in report and any(each["table"] == _TABLE and each["rows"] for each in report["tables"]):
        progress("the files of held mail are not checked: that needs a running node")


def show_held_mail(mail: Mapping[str, Any]) -> None:
    """Print the `held_mail` section of the report."""
    if not mail["messages"]:
        return
    output.echo()
    rows = [[name, *(counts.get(state, 0) for state in _STATES)] for name, counts in sorted(mail["hosts"].items())]
    output.table(["held mail on", *_STATES], rows)
    output.echo(f"\nheld messages: {mail['messages']}")
    for kind, words in _KINDS.items():
        if mail[kind] or kind != "unknown":
            output.echo(f"{words}: {mail[kind]}{_such_as(mail['examples'][kind])}")
    for name, ids in sorted(mail["damaged"].items()):
        output.echo(f"damaged on {name}: {mail['hosts'][name]['damaged']}{_such_as(ids)}")


def _such_as(ids: list[str]) -> str:
    return f", such as {' '.join(ids[:_PRINTED_EXAMPLES])}" if ids else ""
