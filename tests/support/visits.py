"""A cluster without mail that has a web server, and a program's own extension with a card on its status page."""

from collections.abc import Mapping
from pathlib import Path

import raftcluster
from raftcluster.extension import Extension, Metric, PagePart, Route
from tests.support.helpers import free_ports

SCRIPT = """
import { ask, show } from "./elements.js";
import { addPart } from "./parts.js";

addPart({
  showOverview: async (overview) => show("visits-count", `${await ask("visits/count")} in ${overview.cluster}`),
  memberFacts: (member) => [["Guide", `for ${member.name}`]],
  clear: () => show("visits-count"),
});
"""


class Visits(Extension):
    """Keeps the requests that were posted to it."""

    name = "visits"

    def __init__(self) -> None:
        self.posted: list[tuple[str, bytes]] = []

    def metrics(self) -> list[Metric]:
        return [Metric("visits_total", "The visits.", len(self.posted))]

    def routes(self) -> Mapping[str, Route]:
        return {
            "/visits/count": Route("text/plain", self._count, scopes=("page",)),
            "/visits/add": Route("text/plain", self._add, method="POST"),
        }

    def page_part(self) -> PagePart:
        return PagePart(
            cards='<section class="card"><h2>Visits for $1</h2><p id="visits-count"></p></section>',
            script=SCRIPT,
            style="#visits-count { font-weight: 700 }",
        )

    async def _count(self) -> str:
        return f"{len(self.posted)} visits"

    async def _add(self, holder: str, body: bytes) -> str:
        self.posted.append((holder, body))
        return "added"


def founded_without_mail(path: Path) -> Path:
    """Create the cluster `shop`, with the one member `app1`, in `path`."""
    raftcluster.init(path, cluster="shop", node="app1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    return path
