"""What membership commands can change, as one member sees it."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from raftcluster.errors import RaftclusterError
from raftcluster.status import MemberRow
from tests.chaos.stories.hosts import Host
from tests.chaos.stories.operator import PATIENCE_SECONDS
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import poll_for

POLL_SECONDS = 0.3


class Member(NamedTuple):
    node_id: str
    role: str
    address: str


@dataclass(frozen=True)
class View:
    """Two views are equal if they differ only in what the cluster also changes by itself."""

    members: dict[str, Member]
    preferred: list[str]
    tokens: dict[str, str]
    """The invited name of each open token, by the token's id."""
    generation: int = field(compare=False)
    is_renewing: bool = field(compare=False)
    leader: str | None = field(compare=False)

    @property
    def voters(self) -> set[str]:
        return {name for name, member in self.members.items() if member.role == "voter"}

    @property
    def node_ids(self) -> set[str]:
        return {member.node_id for member in self.members.values()}


def local_view(host: Host) -> View | None:
    """Return what the host's node has applied, or None if it does not answer."""
    with suppress(RaftclusterError):
        if status := host.status():
            certificates = host.client.certs.show()
            tokens = [each for each in host.client.tokens.list() if not each.revoked and not each.used_by]
            return View(
                {each["name"]: _member(each) for each in status["members"]},
                list(status.get("preferred", ())),
                {each.token_id: each.name for each in tokens},
                certificates.generation,
                bool(certificates.pending or certificates.due),
                next((each["name"] for each in status["members"] if each["id"] == status["leader"]), None),
            )
    return None


def _member(row: MemberRow) -> Member:
    return Member(row["id"], "voter" if row["role"] == "leader" else row["role"], row["address"])


def committed_view(host: Host) -> View:
    """Return a view that includes everything that was committed before this call."""

    def read() -> View | None:
        with suppress(RaftclusterError):
            host.client.config.keys("none/", consistency="linearizable")
            return local_view(host)
        return None

    return wait_for(read, Rule.ADVICE, f"{host.name} has no quorum")


def wait_for[T](find: Callable[[], T | None], rule: Rule, complaint: str) -> T:
    """Return the first true result of `find`. If there is none in time, the rule is broken."""
    for _ in poll_for(PATIENCE_SECONDS, POLL_SECONDS):
        if found := find():
            return found
    raise Violation(rule, f"after {PATIENCE_SECONDS:g} s, {complaint}")
