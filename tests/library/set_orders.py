"""An application that shows how a node's process orders a set."""

import os

from raftcluster.objects import Replicated, read


class Orders(Replicated, name="orders"):
    @read
    def order(self) -> list[str]:
        return list({f"user{number}" for number in range(30)})

    @read
    def variable(self) -> str | None:
        return os.environ.get("PYTHONHASHSEED")
