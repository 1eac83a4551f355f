"""The measured objects."""

from __future__ import annotations

from raftcluster.objects import Counter, Dict


class Visits(Counter, name="visits"):
    """The counter."""


class Names(Dict[str, str], name="names"):
    """The dict."""


MACHINES = (Visits(), Names())
