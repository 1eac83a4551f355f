"""Which versions of raftcluster this one refuses to form a cluster with, and the way to upgrade from them."""

from typing import Final

OLDEST: Final = "3.0"
"""The oldest release whose nodes, workers and command lines work with this one."""
UPGRADE_REMEDY: Final = (
    f"upgrade all hosts to {OLDEST} first, or stop the nodes on all hosts and then upgrade them; "
    'see "From a release before 3.0" in docs/cluster/upgrade.md'
)


def is_too_old(version: object) -> bool:
    """Return True if `version` is below `OLDEST`. So is anything but a string, because early releases state none."""
    return not isinstance(version, str) or version.startswith(("0.", "1.", "2."))


def is_too_old_product(product: str) -> bool:
    """Return True if `product` is the default of a release below `OLDEST`. An application's own says nothing."""
    name, _, version = product.partition("/")
    return name == "raftcluster" and is_too_old(version)
