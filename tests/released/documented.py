"""Finds the Python names that the next release would freeze although the manual does not have them."""

import re
from collections.abc import Iterator
from functools import cache

from docs.generators import python_page
from tests.released.surface import Surface
from tests.support import checkout

IN_THE_REFERENCE = {
    "node": "Node",
    "worker": "Worker",
    "client": "Client",
    "node.config": "Config",
    "node.greylist": "Greylist",
    "node.lease": "Leases",
    "node.notifications": "Notifications",
    "node.quarantine": "Quarantine",
}
"""The parts of the surface that have the name of their class in the Python reference."""


def undocumented_additions(released: Surface, present: Surface) -> Iterator[str]:
    """Yield each name, and each field of a result, that is neither `released` nor in the manual.

    What a new class inherits from a released one is not new, and the asyncio form of a call needs no text of its own.
    """
    for name, about in sorted(present.items()):
        if " " in name or "." not in name:
            continue  # It is no Python name, but a command, a metric or the like.
        if name not in released and "(" not in name:
            owner, _, member = name.rpartition(".")
            bases = (present.get(owner) or {}).get("bases", ())
            is_inherited = any(f"raftcluster.{base}.{member}" in released for base in bases)
            is_inherited |= owner.startswith("raftcluster.objects.") and _is_documented(f"objects.Replicated.{member}")
            is_async_version = member.startswith("a") and _is_documented(f"{owner}.{member[1:]}")
            if not (is_inherited or is_async_version or _is_documented(name)):
                yield name
        fields = set((about or {}).get("members", ())) - set((released.get(name) or {}).get("members", ()))
        yield from (f"{name}.{field}" for field in sorted(fields) if not _is_in_manual(field))


def _is_documented(name: str) -> bool:
    """Return True if the Python reference describes the name, or a page shows it after the name of its owner."""
    name = name.removeprefix("raftcluster.")
    owner, _, member = name.rpartition(".")
    if name in python_page.names() or member.startswith("__"):
        return True
    at_node = re.sub(r"^(worker|client)\b", "node", owner)  # Their calls are described at the node.
    handles = ("worker", "client") if owner in ("worker", "client") else ()  # They have the same members.
    for each in (owner, at_node, *handles):
        entry = IN_THE_REFERENCE.get(each, each)
        if entry in python_page.names() and member in _described_members(entry):
            return True
    return _is_in_manual(".".join(name.split(".")[-2:]))


def _described_members(entry: str) -> set[str]:
    """Return the members that the reference lists for a class, or for a base class with an entry of its own."""
    bases = [base.node for base in python_page.definition(entry).bases()]
    inherited = [_described_members(name) for name in python_page.names() if python_page.definition(name).node in bases]
    return set(python_page.members(entry)).union(*inherited)


def _is_in_manual(words: str) -> bool:
    return re.search(rf"\b{re.escape(words)}\b", _code_in_manual()) is not None


@cache
def _code_in_manual() -> str:
    """Return all that the manual and its Python reference set as code."""
    files = [file for file in checkout.files() if file.suffix == ".md" and file.parts[0] == "docs"]
    # The contributors' pages also name what is private.
    pages = [(checkout.ROOT / file).read_text() for file in files if "contributing" not in file.parts]
    pages += python_page.pages().values()
    return "\n".join(code for page in pages for code in re.findall(r"```.*?```|`[^`]+`", page, re.DOTALL))
