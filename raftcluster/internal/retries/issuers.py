"""Numbers that remember their cluster. `cluster_numbers` says what for. This module is pure."""

from typing import Any, Final, NamedTuple


class Issuer(NamedTuple):
    """Who has issued a number."""

    cluster_id: str
    source: str
    """The part of the API or the replicated object. To any other one, the number is ordinary data."""


class ClusterNumber(int):
    """An `int` that remembers its issuer, also in a copy or a pickle. Arithmetic gives a plain `int`."""

    issuer: Issuer


class ClusterText(str):
    """A `str` that contains a `ClusterNumber`."""

    issuer: Issuer


MARKED: Final = (ClusterNumber, ClusterText)


def like[T: (int, str)](original: object, derived: T) -> T:
    """Return `derived` with the issuer of `original`, if that has one."""
    return with_issuer(derived, original.issuer) if isinstance(original, MARKED) else derived


def with_issuer(value: int | str, issuer: Issuer) -> Any:
    """Return `value` as a `ClusterNumber` or a `ClusterText`."""
    marked = ClusterText(value) if isinstance(value, str) else ClusterNumber(value)
    marked.issuer = issuer
    return marked
