"""The ids of a queue's deliveries in a worker, where they are valid only in their cluster. See `cluster_numbers`."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal.host import Completion
from raftcluster.internal.retries.cluster_numbers import CallNumbers
from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.objects.batch_sender import Proposer, Target
from raftcluster.objects.context import OnOutcome, Submit

type Mark = Callable[[int], int]


class ItemIds(NamedTuple):
    """How the methods of a class deal with ids."""

    marked: Callable[[str, Any, Mark], Any]
    """Returns the result of the named method, with the given function applied to each id in it."""
    without_item: Mapping[str, object]
    """What methods return for an id that names no item. All others raise `FellBehind` for that of another cluster."""

    def instead_of(self, error: RaftclusterError, method: str) -> object:
        """Return the result of a method whose call has failed with `error`, or raise the error if it has none."""
        if not self._has_no_item(error, method):
            raise error
        return self.without_item[method]

    def _has_no_item(self, error: RaftclusterError, method: str) -> bool:
        return isinstance(error, FellBehind) and method in self.without_item

    def for_submit(self, submit: Submit, machine: str, method: str) -> Submit:
        """Return a function like `submit` that checks and marks ids."""

        def checked(callback: OnOutcome, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> None:
            numbers = CallNumbers(machine, (*arguments, *named.values()))

            def on_outcome(result: Any, error: RaftclusterError | None) -> object:
                if error is None:
                    return callback(self.marked(method, result, numbers.mark), None)
                if self._has_no_item(error, method):
                    return callback(self.without_item[method], None)
                return callback(None, error)

            with numbers.active():
                submit(on_outcome, arguments, named)

        return checked

    def for_batch(self, target: Target) -> Target:
        """Return a target that checks and marks ids. A batch that has one of another cluster fails as a whole."""
        numbers = CallNumbers(target.machine)

        def encode(arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
            numbers.add((*arguments, *named.values()))
            return target.encode_arguments(arguments, named)

        return target._replace(
            host=_NumberedProposer(target.host, numbers),
            encode_arguments=encode,
            decode_result=lambda plain: self.marked(target.method, target.decode_result(plain), numbers.mark),
            result_scalars=frozenset(),
        )


class _NumberedProposer:
    """A `Proposer` that sends all commands with the same `CallNumbers`, from whichever thread."""

    def __init__(self, host: Proposer, numbers: CallNumbers) -> None:
        self._host = host
        self._numbers = numbers

    def propose(self, machine: str, command: Value, **options: Any) -> Value:
        with self._numbers.active():
            return self._host.propose(machine, command, **options)

    async def apropose(self, machine: str, command: Value, **options: Any) -> Value:
        with self._numbers.active():
            return await self._host.apropose(machine, command, **options)

    def submit(self, machine: str, command: Value, callback: Completion, **options: Any) -> None:
        with self._numbers.active():
            self._host.submit(machine, command, callback, **options)
