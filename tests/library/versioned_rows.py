"""Two versions of a replicated class, with no migration between them."""

from __future__ import annotations

from raftcluster.objects import Replicated, Table


class Rows(Replicated, name="rows"):
    rows = Table(int)


class Rows2(Replicated, name="rows", version=2):
    rows = Table(int)
