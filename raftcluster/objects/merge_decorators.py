"""The decorator `merges`, with which a class says how its rows are merged in a join. See `merged_tables`."""

from collections.abc import Callable
from typing import Any, Concatenate

from raftcluster.objects.methods import Method, command
from raftcluster.objects.table import Table


def merges[**P, R](
    table: Table[Any, Any], *dependents: Table[Any, Any]
) -> Callable[[Callable[Concatenate[Any, P], R]], Method[P, R]]:
    """Mark a method as the command that merges a row of `table`, which a host has brought from another cluster.

        @merges(mails)
        def merge_mails(self, sender: str, count: int, known: int | None) -> None:
            self.mails[sender] = self.mails.get(sender, 0) + count - (known or 0)

    Without such a command, a host that joins a cluster loses its own rows. The command gets the key and the value of a
    row, and the earlier value of that row that this cluster already has taken into account, or None. It runs once for
    each change that the cluster lacks, however the hosts have left and joined. A deletion is not brought along. If the
    command gives the row no expiry, the row keeps the later one of both sides.

    If each cluster numbers its rows itself, the command takes only the key and the value, stores the row under a key
    that was never used, and returns that key. It then runs only for the rows that this cluster has never had.

    To find the earlier value, the cluster keeps the values that each row had when hosts left and joined, including
    fields that you drop later. A row is merged with all of them in one command of at most 256 KiB. If the command fails
    for a row, the host raises an alarm and keeps retrying, and its rows wait on its disk.

    Args:
        table: The table whose rows come along. In a subclass of `Dict`, `Set` or `Counter`, write it as in
            `@merges(Counter.table)`.
        *dependents: Other tables that the command keeps up to date, such as an index. A join does not report them as
            replaced.
    """

    def decorate(function: Callable[Concatenate[Any, P], R]) -> Method[P, R]:
        method = command(function)
        method.merged = (table, *dependents)
        return method

    return decorate


def with_details[**P, R](details: Method[..., Any]) -> Callable[[Method[P, R]], Method[P, R]]:
    """Return a decorator that passes a third argument to a command that `merges` rows under new keys.

    The argument is the result of the read `details`, which the joining host calls with the row's `key`.
    """

    def decorate(method: Method[P, R]) -> Method[P, R]:
        method.details = details
        return method

    return decorate
