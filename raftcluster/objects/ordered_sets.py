"""Sets that iterate in the same order in every process. Decoding creates them in place of `set` and `frozenset`.

The order of a built-in set follows the hashes of its items, and those of strings differ between processes. These
subclasses sort their items whenever they are iterated, so they have no order to maintain when they change. Their
operators and methods return ordered sets again.

This module is pure: it uses no clock and does no input or output.
"""

from collections import abc
from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from typing import Any, ClassVar, Final

SortKey = Callable[[Any], Any]
"""A function that maps an item to a sortable value, which is the same in every process."""

_NATURALLY_ORDERED: Final = ({str}, {int}, {bytes})
"""A set whose items all have one of these types is sorted as Python sorts it, which needs no key."""
_NO_ITEM: Final = object()


def _method(name: str) -> Callable[..., Any]:
    """Return a method that calls the built-in one of this name, and orders the resulting set."""

    def call(self: _Ordered, *others: Iterable[Any]) -> Any:
        return self._like(getattr(self._builtin, name)(self, *others))

    return call


def _operator(name: str) -> Callable[..., Any]:
    """Like `_method`, for an operator. The other operand may be any kind of set, such as the keys of a dict."""

    def call(self: _Ordered, other: object) -> Any:
        if not isinstance(other, abc.Set):
            return NotImplemented
        return self._like(getattr(self._builtin, name)(self, other if isinstance(other, set | frozenset) else {*other}))

    return call


class _Ordered:
    """What `OrderedSet` and `OrderedFrozenSet` have in common."""

    _builtin: ClassVar[Any]
    _sort_key: SortKey = ascii

    def __iter__(self) -> Iterator[Any]:
        items = list(self._builtin.__iter__(self))
        items.sort(key=None if {*map(type, items)} in _NATURALLY_ORDERED else self._sort_key)
        return iter(items)

    def __repr__(self) -> str:
        items = ", ".join(map(repr, self))
        if not items:
            return f"{self._builtin.__name__}()"
        return f"{{{items}}}" if self._builtin is set else f"frozenset({{{items}}})"

    def __reduce__(self) -> tuple[Any, ...]:
        """Let an application pickle the set as a built-in one, since the sort key cannot be pickled."""
        return self._builtin, (list(self),)

    def __copy__(self) -> Any:
        return self._like(self._builtin(self))

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return self._like(self._builtin(deepcopy(each, memo) for each in self))

    def _like(self, items: Any) -> Any:
        """Return the ordered counterpart of the built-in set `items`."""
        return ordered(type(items), items, self._sort_key)

    copy = _method("copy")
    union = _method("union")
    intersection = _method("intersection")
    difference = _method("difference")
    symmetric_difference = _method("symmetric_difference")
    __or__ = _operator("__or__")
    __ror__ = _operator("__ror__")
    __and__ = _operator("__and__")
    __rand__ = _operator("__rand__")
    __sub__ = _operator("__sub__")
    __rsub__ = _operator("__rsub__")
    __xor__ = _operator("__xor__")
    __rxor__ = _operator("__rxor__")


class OrderedSet(_Ordered, set[Any]):
    """A `set` whose iteration and `pop` do not depend on hashes."""

    _builtin = set
    _unpopped: Iterator[Any] = iter(())

    def pop(self) -> Any:
        """Remove and return an item. Those that were added since the first `pop` come after the others."""
        # One sorted pass serves many calls, or emptying a set would take quadratic time.
        item = next((each for each in self._unpopped if each in self), _NO_ITEM)
        if item is _NO_ITEM:
            if not self:
                raise KeyError("pop from an empty set")
            self._unpopped = iter(self)
            item = next(self._unpopped)
        self.remove(item)
        return item


class OrderedFrozenSet(_Ordered, frozenset[Any]):
    """A `frozenset` whose iteration does not depend on hashes."""

    _builtin = frozenset


def ordered(kind: type, items: Iterable[Any], sort_key: SortKey) -> Any:
    """Return `items` as an ordered set. `kind` is `set` or `frozenset`."""
    result = OrderedSet(items) if issubclass(kind, set) else OrderedFrozenSet(items)
    result._sort_key = sort_key
    return result
