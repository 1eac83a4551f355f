"""The measured objects."""

from raftcluster.objects import Counter, Dict


class Visits(Counter, name="visits"):
    """The counter."""


class Names(Dict[str, str], name="names"):
    """The dict."""


MACHINES = (Visits(), Names())
