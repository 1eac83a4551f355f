"""`Replicated`, the base class of all replicated objects."""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.machine import Tables
from raftcluster.objects.context import Context
from raftcluster.objects.definition import Apply, Definition
from raftcluster.objects.handle import Handle, ObjectHost
from raftcluster.objects.random_numbers import Random
from raftcluster.objects.rows import TABLES, inspect_row
from raftcluster.objects.table_type import Upgrades
from raftcluster.objects.twins import twin_of


class Replicated:
    """The base of a class whose tables are the same on every node.

    A subclass declares its state with `Table`, and has methods with `@command` or `@read`:

        class Limits(Replicated, name="limits"): ...

    `name` identifies the object's data in the cluster, so it must never change. A class without a name is only a base
    for others. When a command or the type of a table changes, add `version=2` and use a `Migration`. A class that
    cannot be replicated raises `Rejected` where it is defined.

    A next version that gives up data must say so: `dropped=["table", "table.field"]` lists what the former version had,
    by the stored names. A subclass of `Dict` or `Queue` whose type of items has changed takes `upgrade={1: function}`,
    as a `Table` does, and names a field of its items as `"items.field"`.

    `Limits()` is the state machine, which a node gets in `machines=`. `Limits(node)` and `Limits(worker)` are handles,
    at which any thread may call the methods and read the tables. For asyncio, each command and read of a handle has a
    twin with an `a` in front: `await limits.atake(...)`. Type checkers know it only as `limits.take.acall(...)`.
    """

    errors: ClassVar[Sequence[type[Rejected]]] = ()
    """The subclasses of `Rejected` that the methods raise. Each needs a `code` of its own.

    A caller gets a listed error in its own class, with message, subject and remedy, but without other attributes.
    """

    # `name` and `schema` are not marked `ClassVar`, because pyright would then not accept this as a `StateMachine`.
    name: str
    """The `name=` of the class."""
    schema: int
    """The `version=` of the class."""
    tables: Sequence[str] = TABLES
    """The names under which the node stores the object's data. They are not your `Table`s, and you do not set them."""
    _has_methods = True
    """Each command begins with the name of its method, so that a request id answers for no other."""
    _takes_batches = True
    """A command of three items is a batch, which the node hides until its feature is enabled."""
    __upgrades__: ClassVar[Upgrades] = {}
    """The `upgrade=` of the class. A subclass inherits it, as it does that of a table."""
    _definition: ClassVar[Definition]
    _context: Context

    def __init_subclass__(
        cls, *, name: str | None = None, version: int = 1, dropped: Sequence[str] = (), upgrade: Upgrades | None = None
    ) -> None:
        super().__init_subclass__()
        # If the class is defined in a function, its annotations may use that function's names. Keep these.
        frame = inspect.currentframe()
        while frame is not None and frame.f_code.co_name == "__init_subclass__":
            frame = frame.f_back
        if frame is not None and frame.f_locals is not frame.f_globals:
            cls.__local_names__ = {**frame.f_locals}  # type: ignore[attr-defined]
        if upgrade is not None:
            cls.__upgrades__ = upgrade
        if name is not None:
            cls._definition = Definition(cls, Replicated, name, version, dropped, cls.__upgrades__)
            cls.name = name
            cls.schema = version

    def __init__(
        self,
        host: ObjectHost | None = None,
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Make a handle, or without a host the state machine.

        Args:
            host: The `Node` or `Worker` to which the handle sends its calls.
            consistency: What the handle's reads see. With `"linearizable"` they see every command that has returned
                anywhere. With `"local"` they see what this node has applied, at once and also without a quorum. With a
                number they see a state that is at most this many seconds old.
            deadline: The longest time in seconds for which each call waits.

        Raises:
            Rejected: The class has no name, or an argument is invalid.
        """
        if "_definition" not in vars(type(self)):
            kind = type(self).__name__
            remedy = f'name it: class Mine({kind}, name="mine")'
            raise Rejected(f"{kind} has no name for its data in the cluster", subject=kind, remedy=remedy)
        self.__dict__["_context"] = Handle(self._definition, host, consistency, deadline)

    @property
    def now(self) -> float:
        """The cluster time in seconds since the epoch. It never goes back, and a command sees the same on all nodes."""
        return self._context.time / 1000

    @property
    def random(self) -> Random:
        """A source of random numbers that are equal on all nodes. Outside a command it raises `Rejected`."""
        return Random(self._context.writable("random"))

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one command of the log. The node calls this; see `StateMachine.apply`."""
        return self._for_operation(tables, time)(command, tables, time)

    def _for_operation(self, tables: Tables, time: int) -> Apply:
        """Return an `apply` for the commands of one operation, which does their common work only once."""
        return self._definition.for_operation(tables, time)

    def tick(self, tables: Tables, time: int) -> None:
        """Do nothing. Expired rows are removed by commands of the leader, which works in an idle cluster, too."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception if a stored row is damaged. `Node.verify` calls this for each row."""
        inspect_row(table, key, value)

    if not TYPE_CHECKING:  # If type checkers saw these methods, they would accept any name.

        def __getattr__(self, name: str) -> Any:
            if isinstance(self.__dict__.get("_context"), Handle) and not hasattr(type(self), name):
                return twin_of(self, name)
            # This raises the usual error. A command must fail as in version 0.2, and a property with its own mistake.
            return object.__getattribute__(self, name)

        def __setattr__(self, name: str, value: Any) -> None:
            subject = f"{type(self).__name__}.{name}"
            raise Rejected(f"{subject} would not be replicated", subject=subject, remedy="keep state in a Table")
