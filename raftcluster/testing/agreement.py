"""Reports of how a test cluster's replicas differ, in terms of the application's own machine and table names."""

from collections.abc import Collection, Iterable
from pathlib import Path

from raftcluster.consensus.operations import Ring
from raftcluster.events.log import read_events
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.objects import row_format
from raftcluster.verification.report import DIFFERENT, VerificationReport

REMEDY = (
    "A command must depend on its arguments, the tables and cluster time alone: look for a clock, a random number, "
    "a global or an attribute that changes, a file, local time, `hash`, or the order of a set that the command builds."
)


class ReplicasDiffer(AssertionError):
    """The nodes of a `Cluster` applied the same commands, but have different tables or results.

    Also raised if a command has a different outcome in another process, as it would on another host. The message names
    the tables and the nodes, or the command. The usual cause is a nondeterministic command.
    """

    def __init__(self, findings: Iterable[str]) -> None:
        super().__init__("\n".join(["the replicas differ:", *(f"  {each}" for each in findings), REMEDY]))


def differences(report: VerificationReport, objects: Collection[str]) -> list[str]:
    """Return one line for each table that differs in `report`. `objects` are the names of the replicated objects."""
    lines: dict[str, str] = {}
    for table in report.tables:
        if odd := sorted(name for name, state in table.nodes.items() if state == DIFFERENT):
            keys = [each.key for each in report.rows if each.table == table.table]
            for key in keys or [b""]:
                lines.setdefault(describe_table(table.table, key, objects), ", ".join(odd))
    return [f"{what}, on {nodes}" for what, nodes in lines.items()]


def exclusions(paths: Iterable[Path]) -> list[str]:
    """Return one line for each table in which the table comparer found a difference.

    The findings are read from the event logs in the data directories `paths`.
    """
    found = [each["fields"] for path in paths for each in read_events(path) if each["event"] == "tables-differ"]
    return sorted({f"{describe_table(each['table'], b'', ())}, between {each['members']}" for each in found})


def describe_table(stored: str, key: bytes, objects: Collection[str]) -> str:
    """Return the application's name for a stored table. `key` is the key of a differing row, or empty if unknown."""
    machine, _, table = stored.partition(".")
    if machine == Ring.MACHINE:
        return "the results of commands"
    if machine in objects:  # An object's tables share the stored tables, with the table name as a key prefix.
        name, separator, _ = key[NUMBER.size if table == row_format.EXPIRY else 0 :].partition(b"\0")
        table = name.decode(errors="replace") if separator else table
    return f"table {table!r} of machine {machine!r}"
