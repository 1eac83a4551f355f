"""The parts of the nightly run. A test's marker names its part, and this table says how pytest runs each."""

from typing import NamedTuple


class Part(NamedTuple):
    options: str = ""
    """Options of pytest. Without any, the tests run one after another and have the machine to themselves."""
    needs_disk: bool = True
    """False if the tests' data may be kept in memory."""


PARTS = {
    "library": Part("-n 4 --dist=worksteal", needs_disk=False),
    "simulation": Part(needs_disk=False),
    "fuzz": Part(needs_disk=False),
    "versions": Part(needs_disk=False),
    "browser": Part(),
    "e2e": Part("-n 3 --dist=loadfile --no-loadscope-reorder"),
    "releases": Part("-n 3 --dist=loadfile"),
    "links": Part("-n 2"),
    "mail-hosts": Part("-n 3 --dist=loadfile"),
    "setups": Part("-n 2"),
    "containers": Part("-n 2 --dist=loadfile"),
    "chaos": Part(),
    "acceptance": Part("-n 3"),
    "soak": Part(),
}

SAMPLE_SIZES = {"SITES": "40", "FORMINGS": "10", "REBOOTS": "5"}
"""Environment variables for the tests whose default sample would not fit into a night."""
