"""Read-only checks over SSH for problems that would prevent a candidate from becoming a node.

The facts that hosts report (see `remote.facts`) reveal what names and addresses cannot: two candidates that are the
same host, existing cluster membership, trust realms and clock skew. A host that cannot be queried stays in the list,
along with the reason.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import median
from typing import Any, Final

from raftcluster.errors import ChecksFailed, MixedRealms, RaftclusterError
from raftcluster.hosts.discovery.candidate import Candidate, Reach
from raftcluster.hosts.discovery.named_hosts import BadHost
from raftcluster.hosts.remote.facts import STANDALONE, HostFacts, query
from raftcluster.hosts.remote.shell import Shell
from raftcluster.internal import limits
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.host import PRODUCT

WORKERS: Final = 16


@dataclass(frozen=True, slots=True)
class CheckedHost:
    """A candidate together with the facts it reported and the problems found."""

    candidate: Candidate
    facts: HostFacts | None = None
    failure: RaftclusterError | None = None
    realm: str | None = None
    clock_off: float | None = None
    """How far the host's clock is ahead of the median clock, in seconds. Negative if it is behind.

    The measurement yields a range of possible offsets, and this is the value closest to zero.
    """
    problems: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.candidate.name

    @property
    def node(self) -> dict[str, Any] | None:
        """The contents of the host's node.json, or None if it has no node or could not be queried."""
        return self.facts.node if self.facts is not None else None

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as a JSON-serializable dict."""
        return self.candidate.as_dict() | {
            "realm": self.realm,
            "clock_off": self.clock_off,
            "version": self.facts.version if self.facts is not None else None,
            "problems": list(self.problems),
        }


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of `browse`: the hosts to add and their problems."""

    hosts: tuple[CheckedHost, ...]
    """The hosts to add, without duplicates, each with its reported `facts` and its `problems`."""
    realm: str
    """The trust realm of this host's cluster.

    If this host has no cluster, it is the realm that all checked hosts share. If they share none, it is the realm that
    the operator declared, or else `standalone`.
    """
    left_out: tuple[tuple[str, str], ...] = ()
    """The skipped hosts (the local host, past members and current members), as (name, reason) pairs."""
    remarks: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Remarks by provider name."""
    mixed: MixedRealms | None = None
    """The error to report if the hosts are in different realms. `browse` raises it instead of setting this field."""
    product: str = PRODUCT
    """The product that the hosts are to run: that of this host's node, or else the one that the caller named."""

    @property
    def problems(self) -> tuple[tuple[str, str], ...]:
        """The problems of all hosts, as (host name, description) pairs."""
        return tuple((host.name, problem) for host in self.hosts for problem in host.problems)

    @property
    def error(self) -> ChecksFailed | None:
        """An error naming the hosts that have problems, or None if there are none."""
        if not self.problems:
            return None
        names = ", ".join(dict(self.problems))
        return ChecksFailed(
            f"these hosts cannot become nodes: {names}", subject=names, remedy="fix the problems listed for each host"
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the result as a JSON-serializable dict."""
        return {
            "error": None if self.error is None else self.error.as_dict(),
            "hosts": [each.as_dict() for each in self.hosts],
            "realm": self.realm,
            "left_out": dict(self.left_out),
            "remarks": {name: list(remarks) for name, remarks in self.remarks.items()},
        }


def check(
    candidates: Sequence[Candidate],
    shell: Callable[[Candidate], Shell],
    here: HostFacts | None,
    *,
    directory: str,
    product: str,
    realm: str | None = None,
    strict: bool = True,
) -> Checked:
    """Query all `candidates` concurrently and check them. Blocks on SSH, and may be called from any thread.

    `here` holds the local host's facts. If the local host has a node, its cluster is the one to join. `realm` is
    assumed for hosts that are not enrolled in a realm, or whose realm cannot be detected.

    If `strict` is true, unresolvable names raise `BadHost`, and hosts in different realms raise `MixedRealms`.
    Otherwise, these errors are returned in `CheckedHost.failure` and `Checked.mixed`.
    """
    unresolved = [each.name for each in candidates if not each.addresses]
    if unresolved and strict:
        raise _unresolved(unresolved)
    with ThreadPool(WORKERS, "raftcluster-browse") as pool:
        queried = list(pool.map(lambda each: _query(each, shell(each), directory), candidates))
    cluster = here.node if here is not None else None
    cluster_id = cluster.get("cluster_id") if cluster else None
    members = [each.name for each in queried if cluster_id and each.node and each.node.get("cluster_id") == cluster_id]
    hosts = [replace(each, realm=_realm(each.facts, realm)) for each in _distinct(queried) if each.name not in members]
    own = str(cluster.get("realm", STANDALONE)) if cluster else None
    mixed = _mixed(hosts, own)
    if mixed is not None and strict:
        raise mixed
    shared = None if mixed is not None else next((each.realm for each in hosts if each.realm is not None), None)
    clock = _median_clock(hosts)
    product = str(cluster.get("product")) if cluster else product
    return Checked(
        tuple(_with_problems(replace(each, clock_off=_clock_off(each.facts, clock)), product) for each in hosts),
        own or shared or realm or STANDALONE,
        tuple((name, "a member of the cluster") for name in members),
        mixed=mixed,
        product=product,
    )


def _unresolved(names: Sequence[str]) -> BadHost:
    return BadHost(
        f"no address is known for {', '.join(names)}",
        subject=", ".join(names),
        remedy="give its address, or enter the name in DNS or /etc/hosts",
    )


def _query(candidate: Candidate, shell: Shell, directory: str) -> CheckedHost:
    try:
        if not candidate.addresses:
            raise _unresolved([candidate.name])
        return CheckedHost(candidate, query(shell, directory))
    except RaftclusterError as error:
        return CheckedHost(candidate, failure=error, problems=(str(error),))


def _distinct(hosts: Sequence[CheckedHost]) -> list[CheckedHost]:
    """Merge entries that are the same host, keeping the first name and making the others aliases."""
    found: dict[object, CheckedHost] = {}
    for each in hosts:
        identity = each.facts.identity if each.facts is not None and each.facts.machine else each.name
        first = found.setdefault(identity, each)
        if first is not each:
            one = first.candidate
            other = each.candidate
            merged = replace(
                one,
                addresses=tuple(dict.fromkeys((*one.addresses, *other.addresses))),
                aliases=tuple(dict.fromkeys((*one.aliases, other.name, *other.aliases))),
                provenance=tuple(dict.fromkeys((*one.provenance, *other.provenance))),
                conflicts=(*one.conflicts, f"{other.name} is the same host"),
            )
            found[identity] = replace(first, candidate=merged)
    return list(found.values())


def _realm(facts: HostFacts | None, declared: str | None) -> str | None:
    """Return the host's trust realm, or None if it is unknown.

    `declared` is the realm that the operator specified, if any. It applies to a host that is not enrolled or whose
    realm could not be detected.
    """
    detected = facts.realm if facts is not None else None
    return detected if declared is None or detected not in (None, STANDALONE) else declared


def _mixed(hosts: Iterable[CheckedHost], own: str | None) -> MixedRealms | None:
    """Return an error if the hosts' realms differ from each other or from the cluster's realm, `own`."""
    by_realm: dict[str, list[str]] = {}
    for host in hosts:
        if host.realm not in (None, own):
            by_realm.setdefault(str(host.realm), []).append(host.name)
    if len(by_realm) < (2 if own is None else 1):
        return None
    reason = "they belong to different realms" if own is None else f"the cluster belongs to the realm {own}"
    offenders = sorted(by_realm.items())
    return MixedRealms(
        f"these hosts cannot form one cluster, {reason} -- "
        + "; ".join(f"{', '.join(names)}: {realm}" for realm, names in offenders),
        subject=", ".join(name for _, names in offenders for name in names),
        remedy="omit the hosts of other realms, or enroll all in one (realm join)",
    )


def _median_clock(hosts: Iterable[CheckedHost]) -> float:
    """Return the median offset of all clocks (including the local one) from the local clock, in seconds.

    Returns 0 if fewer than two of `hosts` reported their time.
    """
    offsets = [sum(each.facts.clock_off) / 2 for each in hosts if each.facts is not None and each.facts.clock_off]
    return median([0.0, *offsets]) if len(offsets) > 1 else 0.0


def _clock_off(facts: HostFacts | None, clock: float) -> float | None:
    """Return the host's clock skew relative to the reference offset `clock`, or None if it was not measured.

    The measurement yields a range. The result is the value in it that is closest to zero.
    """
    if facts is None or facts.clock_off is None:
        return None
    least, most = (each - clock for each in facts.clock_off)
    return max(least, 0.0) or min(most, 0.0)


def product_mismatch(node: Mapping[str, Any], product: str) -> str:
    """Return the problem if the node with this node.json runs another product, and otherwise ""."""
    theirs = str(node.get("product", ""))
    return (
        "" if theirs.partition("/")[0] == product.partition("/")[0] else f"it runs the product {theirs}, not {product}"
    )


def _with_problems(host: CheckedHost, product: str) -> CheckedHost:
    """Return a copy of `host` with the problems that prevent it from joining a cluster of `product`."""
    if host.facts is None:
        return host
    facts = host.facts
    found = []
    if host.realm is None:
        found.append(f"its trust realm is unknown: {facts.unread}; give --realm, or use an account with root access")
    if host.clock_off is not None and abs(host.clock_off) > limits.CLOCK_ALARM_SECONDS:
        found.append(f"its clock is {host.clock_off:+.1f} s off")
    if facts.node is not None:
        if not facts.is_standalone:
            found.append(
                f"it belongs to the cluster {facts.node.get('cluster', '?')} ({facts.node.get('cluster_id', '?')})"
            )
        if mismatch := product_mismatch(facts.node, product):
            found.append(mismatch)
    elif host.candidate.cluster is Reach.OPEN:
        found.append(f"something is already listening on its port {host.candidate.port}")
    return replace(host, problems=tuple(found))
