"""`Replicated`, the base class of all replicated objects."""

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.machines.call_columns import CallColumns
from raftcluster.machine import Tables
from raftcluster.objects.async_methods import async_method, async_names
from raftcluster.objects.context import Context
from raftcluster.objects.decorator_order import refuse_hidden_methods
from raftcluster.objects.definition import Apply, Definition
from raftcluster.objects.handle import Handle, ObjectHost, TwoFormHandle
from raftcluster.objects.random_numbers import Random
from raftcluster.objects.row_format import TABLES
from raftcluster.objects.rows import inspect_row
from raftcluster.objects.table_type import Upgrades


class _LateDefinition:
    """Stands in for the definition of a class whose annotations name something further down, until its first use."""

    def __init__(self, define: Callable[[], Definition]) -> None:
        self._define = define

    def __get__(self, instance: object, owner: type[Replicated]) -> Definition:
        try:
            definition = self._define()
        except NameError as error:
            remedy = "define or import it before the class is used, and not only for type checkers"
            raise Rejected(f"{owner.__name__}: {error}", subject=owner.__name__, remedy=remedy) from None
        definition.kind._definition = definition  # type: ignore[attr-defined]
        return definition


class Replicated:
    """Base class for objects whose tables are the same on every node.

    A subclass declares its state with `Table`, and marks its methods with `@command` or `@read`:

        class Limits(Replicated, name="limits"): ...

    `name` identifies the object's data in the cluster, so it must never change. A class without a name can only serve
    as a base class. When a command or the type of a table changes, add `version=2` and use a `Migration`. A class that
    cannot be replicated raises `Rejected` when it is defined, or on its first use if an annotation names something that
    is not defined by then.

    A new version that discards data must declare it: `dropped=["table", "table.field"]` lists the previous version's
    tables and fields by their stored names. A subclass of `Dict` or `Queue` whose item type has changed accepts
    `upgrade={1: function}`, as a `Table` does, and refers to a field of its items as `"items.field"`.

    `Limits()` is the state machine, which you pass to a node in `machines=`. `Limits(node)` and `Limits(worker)` are
    handles, through which any thread may call the methods and read the tables. For asyncio, each command and read of a
    handle has the method `acall`: `await limits.take.acall(...)`. `limits.atake(...)` is the same, but type checkers do
    not know it.
    """

    errors: ClassVar[Sequence[type[RaftclusterError]]] = ()
    """The subclasses of `Rejected` that the methods raise. Each needs its own `code`.

    Callers receive a listed error as an instance of its class, with message, subject and remedy, but no other
    attributes.
    """

    # `name` and `schema` are not marked `ClassVar`, because pyright would then not accept this as a `StateMachine`.
    name: str
    """The `name=` of the class."""
    schema: int
    """The `version=` of the class."""
    tables: Sequence[str] = TABLES
    """The names of the storage tables that hold the object's data. They are not your `Table`s; do not set this."""
    _has_methods = True
    """Tells the node that each command starts with a method name.

    A call is then never mistaken for a retry of a call to another method that has the same request id.
    """
    _takes_batches = True
    """Tells the node that a three-item command is a batch.

    The node does not pass such commands to the object until the batch feature is enabled.
    """
    __upgrades__: ClassVar[Upgrades] = {}
    """The class's `upgrade=` argument. Subclasses inherit it, just as they inherit the `upgrade=` of a table."""
    __local_names__: ClassVar[Mapping[str, Any]]
    _definition: ClassVar[Definition]
    _context: Context

    def __init_subclass__(
        cls, *, name: str | None = None, version: int = 1, dropped: Sequence[str] = (), upgrade: Upgrades | None = None
    ) -> None:
        super().__init_subclass__()
        # If the class is defined in a function, its annotations may use that function's names. Keep these.
        frame = inspect.currentframe()
        while frame is not None and frame.f_code.co_name.startswith(("__init_subclass__", "<generic parameters")):
            frame = frame.f_back
        local_names = {} if frame is None or frame.f_locals is frame.f_globals else frame.f_locals
        cls.__local_names__ = {**local_names}
        refuse_hidden_methods(cls)
        if upgrade is not None:
            cls.__upgrades__ = upgrade
        if name is not None:
            define = partial(Definition, cls, Replicated, name, version, dropped, cls.__upgrades__)
            try:
                cls._definition = define()
            except NameError:
                cls.__local_names__ = local_names  # Unlike the copy, this also gets the names that follow.
                cls._definition = _LateDefinition(define)  # type: ignore[assignment]
            cls.name = name
            cls.schema = version

    def __init__(
        self,
        host: ObjectHost | None = None,
        *,
        consistency: Consistency = "linearizable",
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Create a handle or, without a host, the state machine.

        Args:
            host: The `Node` or `Worker` to which the handle sends its calls.
            consistency: What the handle's reads see. With `"linearizable"` they see every command that has returned on
                any node. With `"local"` they see what this node has applied, immediately and even without a quorum.
                With a number they see a state that is at most that many seconds old.
            deadline: Timeout for each call, in seconds.

        Raises:
            Rejected: The class has no name, or an argument is invalid.
        """
        if "_definition" not in vars(type(self)):
            kind = type(self).__name__
            remedy = f'name it: class Mine({kind}, name="mine")'
            raise Rejected(f"{kind} has no name for its data in the cluster", subject=kind, remedy=remedy)
        definition = self._definition
        handle = Handle if definition.forms is None or host is None else TwoFormHandle
        self.__dict__["_context"] = handle(definition, host, consistency, deadline)

    def __repr__(self) -> str:
        inherited = super().__repr__
        # An application's mixin takes precedence, even if it is listed after this class.
        if inspect.ismethod(inherited) or "_context" not in vars(self):
            return inherited()
        role = f", {self._context}" if self._context.is_handle else ""
        return f"<{type(self).__name__} {self.name!r} version {self.schema}{role}>"

    def __dir__(self) -> Iterable[str]:
        async_versions = async_names(type(self)) if isinstance(vars(self).get("_context"), Handle) else []
        return {*super().__dir__(), *async_versions}

    @property
    def now(self) -> float:
        """The cluster time, in seconds since the epoch.

        It never decreases. Inside a command, it is the same on all nodes.
        """
        return self._context.time / 1000

    @property
    def random(self) -> Random:
        """A random number generator that yields the same numbers on all nodes. Raises `Rejected` outside a command."""
        return Random(self._context.writable("random"))

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one command of the log. The node calls this; see `StateMachine.apply`."""
        return self._for_operation(tables, time)(command, tables, time)

    def _for_operation(self, tables: Tables, time: int) -> Apply:
        """Return an `apply` function for the commands of one operation, which does their shared setup only once."""
        return self._definition.for_operation(tables, time)

    def _for_columns(self, calls: CallColumns, tables: Tables, time: int) -> Apply | None:
        """Like `_for_operation`, but the function takes one of the `rows` of `calls`. None if that would not do."""
        return self._definition.for_columns(calls, tables, time)

    def tick(self, tables: Tables, time: int) -> None:
        """Do nothing. The leader removes expired rows with commands, which also works in an idle cluster."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception if a stored row is damaged. `Node.verify` calls this for each row."""
        inspect_row(table, key, value)

    if not TYPE_CHECKING:  # If type checkers saw these methods, they would accept any name.

        def __getattr__(self, name: str) -> Any:
            if isinstance(self.__dict__.get("_context"), Handle) and not hasattr(type(self), name):
                return async_method(self, name)
            # Raise the usual error. A command's error is replicated, and a property may have its own.
            return object.__getattribute__(self, name)

        def __setattr__(self, name: str, value: Any) -> None:
            subject = f"{type(self).__name__}.{name}"
            raise Rejected(f"{subject} would not be replicated", subject=subject, remedy="keep state in a Table")
