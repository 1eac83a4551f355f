"""Two real nodes with a test's clock, as Postfix and the help desk's page see them."""

import asyncio
import json
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from itertools import count
from types import SimpleNamespace
from typing import Any, NamedTuple

import dns.rcode
import pytest

from raftcluster.mail.maillog import api as maillog_api
from raftcluster.mail.policy.extension import PolicySettings
from raftcluster.testing import Cluster
from raftcluster.transport import sockets
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.name_server import NameServer
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

HOUR = 3_600
DAY = 24 * HOUR
LIFE = 14 * DAY
MEMBER = "198.19.0.2"
"""Each node takes this for the address of the other one."""
SPF_TERMS = {
    "pass": "ip4:198.18.0.0/16 -all",
    "fail": "ip4:192.0.2.1 -all",
    "softfail": "ip4:192.0.2.1 ~all",
    "neutral": "?all",
    "permerror": "nonsense",
}
"""The domain `spf-RESULT.example` gives this result for the clients in 198.18.0.0/16."""
SPF_RESULTS = (*SPF_TERMS, "none", "temperror")


class Attempt(NamedTuple):
    client: str
    name: str
    sender: str
    recipient: str


def extensions_of(node: Any) -> dict[str, Any]:
    return {each.name: each for each in node._extensions}


class DeskSite:
    """The argument `at` is the number of the node that is asked."""

    def __init__(self, cluster: Cluster, name_server: NameServer, running: ExitStack) -> None:
        self.cluster = cluster
        self.name_server = name_server
        self.greylist = cluster[0].greylist
        self._instances = count()
        self._loop = running.enter_context(asyncio.Runner())
        self._shown_since = 0
        self._postfix = []
        self._routes = []
        for node in cluster:
            extensions = extensions_of(node)
            policy = extensions["policy"]
            policy.settings = PolicySettings("inet:127.0.0.1:0", PATIENCE_SECONDS)
            running.enter_context(policy.serving(lambda: None))
            self._postfix.append(running.enter_context(PolicyClient(policy.server.address)))
            self._routes.append(extensions["desk"].routes())

    def reset(self, **settings: Any) -> None:
        """Let all records expire, empty the lists, and start with these settings."""
        self.advance(LIFE + DAY)
        for entry in self.greylist.lists.show()["entries"]:
            if not entry["expired"]:
                self.greylist.lists.remove(entry["effect"], entry["kind"], entry["pattern"])
        self.greylist.configure(dict.fromkeys(self.greylist.settings().values()) | {"life": LIFE} | settings)
        self._shown_since = self.now() - DAY * 1000

    def advance(self, seconds: float) -> None:
        """Move the clock, without the waits of `Cluster.advance`, which would be most of the cost of a week."""
        self.cluster._advanced_ms += int(seconds * 1000)

    def _catch_up(self, at: int) -> None:
        """Wait until the node has applied all that the other one has."""
        engines = [node._runtime.replica.engine for node in self.cluster]
        # A node answers a caller just before it counts the entry as applied, so the commit index must decide.
        if engines[at].applied < max(engine.commit_index for engine in engines):
            self.cluster[at].propose("greylist", ["sweep"])

    def now(self, at: int = 0) -> int:
        return self.cluster[at].query("greylist", lambda _, now: now, consistency="local")

    def explain(self, attempt: Attempt, at: int = 0) -> dict[str, Any]:
        client, name, sender, recipient = attempt
        self._catch_up(at)
        return self.cluster[at].greylist.explain(client, sender, recipient, client_name=name)

    def send(self, attempt: Attempt, at: int = 0, helo: str = "") -> str:
        """Return the policy server's response, `pass` or `defer`."""
        client, name, sender, recipient = attempt
        instance = str(next(self._instances))
        self._catch_up(at)
        answer = self._postfix[at].ask(
            client_address=client,
            client_name=name,
            helo_name=helo,
            sender=sender,
            recipient=recipient,
            instance=instance,
        )
        # The clock must not jump while the node still works on this mail.
        endings = backend_of(self.cluster[at].greylist).wait_endings
        eventually(lambda: endings.is_idle)
        return "defer" if answer.startswith("DEFER") else "pass"

    def desk(self, call: str, at: int = 0, **arguments: str) -> Any:
        self._catch_up(at)
        route = self._routes[at][f"/desk/{call}"]
        return json.loads(self._loop.run(route.body("carla", json.dumps(arguments).encode())))

    def search(self, address: str, at: int = 0) -> list[dict[str, Any]]:
        """Return the rows that the page shows about the mail since `reset`, newest first.

        A jump of the clock can start a renewal, during which a host may not answer. The page then names that host, and
        the search is repeated.
        """
        for node in self.cluster:
            assert node.maillog.flush(PATIENCE_SECONDS)
        logging = {node.name for node in self.cluster if node.config.local.get("local/maillog/enabled", True)}

        def search_once() -> tuple[list[dict[str, Any]]] | None:
            part = self.desk("waiting", at, address=address)
            rows = part["mails"]
            while part["next"]:
                part = self.desk("waiting", at, address=address, after=part["next"])
                rows += part["mails"]
            return (rows,) if logging.isdisjoint(part.get("without_log", [])) else None

        (rows,) = eventually(search_once)
        latest = {row["mail"]: row for row in rows}
        shown = [row for row in latest.values() if "recipient" in row and row["time"] >= self._shown_since]
        return sorted(shown, key=lambda row: row["time"], reverse=True)


def pretend_member_address(patch: pytest.MonkeyPatch) -> None:
    """Have the greylist, and nothing that connects, find `MEMBER` for a member's host. Loopback is never exempt."""

    def replace_lookup(owner: Any) -> None:
        look_up = owner.addresses

        def addresses(*arguments: Any, **options: Any) -> list[str]:
            is_greylist = threading.current_thread().name == "raftcluster-member-addresses"
            return [MEMBER] if is_greylist else look_up(*arguments, **options)

        patch.setattr(owner, "addresses", addresses)

    # The compared weeks also run on releases, whose greylist asks `sockets`. The early ones have no resolver.
    replace_lookup(sockets)
    with suppress(ModuleNotFoundError):
        replace_lookup(import_module("raftcluster.transport.resolver").MemberResolver)


@contextmanager
def open_site() -> Iterator[DeskSite]:
    with ExitStack() as running:
        patch = running.enter_context(pytest.MonkeyPatch.context())
        pretend_member_address(patch)
        patch.setattr("raftcluster.mail.maillog.writer.GATHER_SECONDS", 0.001)
        patch.setattr("raftcluster.mail.desk.recent.DESK_MEMBER_SECONDS", PATIENCE_SECONDS)
        names = running.enter_context(NameServer())
        for result, terms in SPF_TERMS.items():
            names.spf(f"spf-{result}.example", terms)
        names.codes["spf-temperror.example"] = dns.rcode.SERVFAIL
        site = DeskSite(running.enter_context(Cluster(2, replay=False, nameservers=names.address)), names, running)
        # The mail log has the time of its host, which must move with that of the cluster.
        patch.setattr(maillog_api, "time", SimpleNamespace(time=lambda: time.time() + site.cluster._advanced_ms / 1000))
        for at in (0, 1):
            relayed = Attempt(MEMBER, "unknown", "first@spf-none.example", "first@start.example")
            eventually(lambda at=at, relayed=relayed: site.send(relayed, at) == "pass")
        yield site
