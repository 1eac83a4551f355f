"""Which versions of raftcluster this one refuses to form a cluster with, and the way to upgrade from them."""

from __future__ import annotations

from typing import Final

UPGRADE_REMEDY: Final = (
    "upgrade all hosts to 1.0.0 first, or stop the nodes on all hosts and then upgrade them; "
    'see "From a release before 1.0" in docs/cluster/backup.md'
)


def is_too_old(version: object) -> bool:
    """Return True if `version` is below 1.0. Anything but a string counts too, because early releases state none."""
    return not isinstance(version, str) or version.startswith("0.")


def is_too_old_product(product: str) -> bool:
    """Return True if `product` is the default of a release below 1.0. An application's own product says nothing."""
    name, _, version = product.partition("/")
    return name == "raftcluster" and is_too_old(version)
