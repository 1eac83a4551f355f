"""An application that shows how a node's process orders a set."""

import os
import sys

from raftcluster.objects import Replicated, command, read


class Orders(Replicated, name="orders"):
    @read
    def order(self) -> list[str]:
        return list({f"user{number}" for number in range(30)})

    @command
    def note_order(self) -> None:
        """Write the order to a file. Unlike a row, that also shows what a former process has applied."""
        notes = os.environ.get("ORDER_NOTES")
        if notes and "pytest" not in sys.modules:  # The nodes in the process of the test write nothing.
            with open(notes, "a", encoding="utf-8") as file:
                print(*{f"user{number}" for number in range(30)}, file=file)

    @read
    def variable(self) -> str | None:
        return os.environ.get("PYTHONHASHSEED")
