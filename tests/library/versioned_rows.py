"""A replicated class, and one that the next release adds without a migration."""

from raftcluster.objects import Replicated, Table


class Rows(Replicated, name="rows"):
    rows = Table(int)


class Added(Replicated, name="added"):
    rows = Table(int)
