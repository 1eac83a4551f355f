"""States of a growing cluster, from one node to three, for tests that run without a node."""

from typing import Any

from raftcluster.membership.reconciliation.actions import NodeState
from raftcluster.membership.state.records import SCHEMA
from tests.support.cluster_log import Log, genesis

CLUSTER_INFO = ["c1", "mail", False, "mta/1.0", SCHEMA, "standalone", "n1"]
FOUNDER = ["n1", "mx1.example.org", "192.0.2.1", 9777, "mta/1.0"]
GENESIS = genesis(CLUSTER_INFO, FOUNDER)
SINGLE_LEADER = NodeState("n1", True, 0, {}, {1}, {1}, 1, (1,), {}, voters={"n1"}, rooted={1})


def joiner(node: str = "n2", token: str = "t2", csr: bytes = b"csr-n2", **other: Any) -> list[Any]:
    number = int(node[1:])
    row: dict[str, Any] = {
        "node": node,
        "name": f"mx{number}.example.org",
        "host": f"192.0.2.{number}",
        "port": 9777,
        "product": "mta/1.1",
        "schema": SCHEMA,
        "realm": "standalone",
        "token": token,
        "hash": csr.ljust(32, b"."),
        "csr": csr,
    }
    assert set(other) <= set(row)
    return list((row | other).values())


def founded() -> Log:
    log = Log()
    log.apply(*GENESIS)
    return log


def invited(node: str = "n2", life_s: int = 60) -> Log:
    log = founded()
    log.apply("invite", f"t{node[1:]}", b"k" * 32, f"mx{node[1:]}.example.org", life_s, [])
    return log


def minted() -> Log:
    log = invited()
    log.apply("begin", "x", joiner())
    log.apply("csr", 2, "n1", b"csr-n1")
    log.mint("n1", "n2")
    return log


def voter_and_learner() -> Log:
    log = minted()
    log.trust("n1")
    log.apply("switched", 2, "n1")
    log.apply("retire", 2)
    return log


def complete_generation(log: Log, number: int) -> None:
    """Take the pending generation through all phases, with every participant responding."""
    coming = log.pending()
    assert coming.number == number
    for node in coming.members:
        log.apply("csr", number, node, f"csr-{number}-{node}".encode())
    log.mint()
    log.trust(*coming.members)
    log.switch(*coming.members)
    log.apply("retire", number)


def three_voters() -> Log:
    """Three voters, in generation 3."""
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    complete_generation(log, log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3")))
    log.apply("promoted", "n3")
    log.amend()
    return log
