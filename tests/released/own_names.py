"""An object of a program for release 0.2, whose own members have names that its ready-made base has gained since."""

from __future__ import annotations

from raftcluster.objects import Set, Table, command


class Popping:
    update = Table(int)

    @command
    def pop(self, count: int) -> int:
        self.update["popped"] = self.update.get("popped", 0) + count
        return self.update["popped"]


class Tags(Set[str], Popping, name="tags"):  # type: ignore[misc]
    @command
    def remove(self, prefix: str) -> int:  # type: ignore[override]
        return sum(self.discard(each) for each in list(self) if each.startswith(prefix))
