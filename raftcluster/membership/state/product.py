"""Renaming of the product: the name of the application that embeds the nodes, shared by all members.

Nodes with different products do not link. To let a running cluster rename its product without breaking links, both
names are valid for a while:

1. `Members.rename_product` proposes `product`, which records the new name. The old one stays valid.
2. Hellos list the valid names, so that nodes with either name can link, even with a node that missed the command.
3. Each node is restarted with the new name, and reports it.
4. The last report invalidates the old name.

A cluster that was created without a product adopts that of the first application to open it (see
`joining.creation.name_product`).

    facts    "former-product" -> the former name, while it is valid
"""

import re
from dataclasses import replace
from typing import Final

from raftcluster.codec import Value, pack
from raftcluster.internal.machines.feature_gate import CORE_FEATURES
from raftcluster.membership.state.records import product_name, rejected
from raftcluster.membership.state.tables import FACTS, FORMER_PRODUCT, Commands, WritableClusterTables

FEATURE: Final = CORE_FEATURES.feature_of["cluster command product"]
_PRODUCT: Final = re.compile(r"[!-.0-~][ -~]{0,99}")


def end_renaming(tables: WritableClusterTables) -> None:
    """Invalidate the product's former name if all members have reported the current one."""
    names = tables.product_names()
    if names and all(product_name(member.product) == names[0] for member in tables.live_members()):
        tables.delete(FACTS, FORMER_PRODUCT)


def check_product(product: str) -> None:
    """Raise `Rejected` if `product` is malformed."""
    if not _PRODUCT.fullmatch(product):
        raise rejected("bad-product", f"{product[:80]!a} is no product: name/version, in ASCII", subject=product[:80])


def _rename(tables: WritableClusterTables, time: int, product: str) -> Value:
    """Rename the cluster's product. Return the former product, or None if it already has that name."""
    info = tables.info()
    assert info is not None, "only genesis comes without facts"
    check_product(product)
    name = product_name(product)
    former = product_name(info.product)
    if name == former:
        return None
    # Only two names are valid at a time, so a member that still runs a third one would no longer be able to link.
    others = sorted(
        member.name for member in tables.live_members() if product_name(member.product) not in (name, former)
    )
    if others:
        raise rejected(
            "renaming",
            f"{', '.join(others)} still run the product's name before {former!a}",
            subject=others[0],
            remedy=f"restart them as {former!a} first",
        )
    tables.put(FACTS, b"cluster", replace(info, product=product).pack())
    tables.put(FACTS, FORMER_PRODUCT, pack(former))
    return info.product


COMMANDS: Final[Commands] = {"product": (_rename, (str,))}
