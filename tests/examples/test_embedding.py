"""docs/python/embed.md and state-machines.md: every program runs and does what the pages say."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node, testing
from raftcluster.errors import Rejected
from tests.support.checkout import ROOT
from tests.support.clusters import Cluster
from tests.support.features import requested_features
from tests.support.helpers import eventually, free_ports
from tests.support.local_host import LocalHost

pytestmark = pytest.mark.usefixtures("real_nodes")

PAGES = [ROOT / "docs" / "python" / "embed.md", ROOT / "docs" / "python" / "state-machines.md"]
JOIN, TESTS = "raftcluster.join(", "raftcluster.testing"
"""What the programs that do not run in the first host's process contain."""


def programs() -> list[str]:
    text = "".join(page.read_text() for page in PAGES)
    return re.findall(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def program(part: str) -> str:
    """The one program that contains `part`."""
    (found,) = [each for each in programs() if part in each]
    return found


def run(source: str, names: dict[str, Any], **replaced: str) -> None:
    """Run a program with this test's directory and ports, on loopback."""
    replaced["0.0.0.0"] = "127.0.0.1"
    # In one pass: the port 19777 has 9777 in it.
    source = re.sub("|".join(map(re.escape, replaced)), lambda found: replaced[found[0]], source)
    exec(compile(source, "a program of the documentation", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours


def test_the_programs_run_from_top_to_bottom(tmp_path: Path) -> None:
    names: dict[str, Any] = {"__name__": "embedder"}
    port, policy, smtp = map(str, free_ports(3))
    here = {"/var/lib/mail-gateway": str(tmp_path / "node"), "9777": port, "10023": policy, "10026": smtp}
    here["HOUR = "] = "HOUR = 10**6 * "  # no hour ends during the test
    try:
        for each in programs():
            if JOIN not in each and TESTS not in each:
                run(each, names, **here)
            if "def is_enabled" in each:
                eventually(lambda: names["is_enabled"](names["FEATURES"][0]), what="the feature is enabled")
    finally:
        if "node" in names:
            names["node"].close()
    assert (names["verdict"].action, names["bounce"].action, names["answer"][:9]) == ("defer", "defer", "450 4.2.0")
    assert names["settings"].threshold == 6.5 and names["revision"] > 0
    assert names["text"] == "the signature update failed" and names["fence"] > 0
    assert (names["left"], names["rows"]) == (40, 1)
    assert names["outcome"] == "quarantine-failed"
    assert names["asked"].action == "defer" and not names["asked"].degraded
    assert names["service"].node.closed


def test_a_second_host_joins(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Cluster(tmp_path, 1) as cluster:
        (first,) = cluster.nodes.values()
        names: dict[str, Any] = {
            "token": first.members.invite("mx2.example.org"),
            "PRODUCT": first.members.list()[0].product,
        }
        run("import raftcluster", names)
        names["DIRECTORY"] = str(tmp_path / "second")
        run(program(JOIN), names, **{'"mx1.example.org", 9777': f'"127.0.0.1", {cluster.ports[0]}', "9777": str(port)})
        with Node.open(tmp_path / "second", ready_seconds=60.0) as second:
            eventually(lambda: len(second.status()["voters"]) == 2, what="the second host votes")


def test_the_test_passes() -> None:
    names: dict[str, Any] = {}
    run(program(TESTS), names)
    names["test_a_sender_that_has_waited_passes_at_another_host"]()


@pytest.fixture
def limits() -> Any:
    """The page's state machine."""
    names: dict[str, Any] = {"__name__": "embedder"}
    definition, _, _ = program("class Limits:").partition("\nnode = ")
    run(definition, names)
    return names["Limits"]


def test_the_limit_is_per_user_and_hour(limits: Any) -> None:
    host = LocalHost([limits()])
    for user in ("anna", "bob"):
        assert host.propose("limits", ["take", user, 99, 100]) == 1
    with pytest.raises(Rejected, match="anna may send to 100 recipients per hour"):
        host.propose("limits", ["take", "anna", 2, 100])
    assert host.propose("limits", ["take", "anna", 1, 100]) == 0
    for wrong in (["take", "", 1, 100], ["take", "a" * 101, 1, 100], ["take", "anna", 0, 100], ["give"], None):
        with pytest.raises(Rejected, match="malformed"):
            host.propose("limits", wrong)
    host.now += 3_600_000
    assert host.propose("limits", ["take", "anna", 100, 100]) == 0
    assert len(host.tables["limits"].rows["counts"]) == 1, "the last hour's rows are removed"


def test_more_rows_than_a_scan_returns_are_counted(limits: Any) -> None:
    host, names = LocalHost([limits()]), {"Node": Node}
    host.entry("limits", [["take", f"user{number}", 1, 100] for number in range(1_100)])
    run(program("def count(").partition("\nrows = ")[0], names)
    assert names["count"](host) == 1_100


def test_the_limit_is_one_for_three_nodes(limits: Any) -> None:
    limits.apply.__globals__["HOUR"] *= 10**6  # no hour ends during the test
    with testing.Cluster(3, limits) as cluster:
        left = [cluster[number % 3].propose("limits", ["take", "anna", 10, 100]) for number in range(10)]
        assert left == list(range(90, -1, -10))
        with pytest.raises(Rejected, match="100 recipients per hour"):
            cluster[1].propose("limits", ["take", "anna", 1, 100])


def test_a_table_is_added_while_the_cluster_runs(limits: Any) -> None:
    class Monthly(limits):  # type: ignore[misc]
        tables = (*limits.tables, "months")

        def apply(self, command: Any, tables: Any, time: int) -> Any:
            if command[0] != "month":
                return super().apply(command, tables, time)
            tables.put("months", command[1].encode(), b"1")
            return True

    with testing.Cluster(2, limits) as cluster:
        feature = "test.months"
        for number in (1, 0):
            cluster.stop(number)
            cluster.start(number, Monthly, features=[feature])
            assert cluster[number].propose("limits", ["take", f"user{number}", 1, 100], deadline=60.0) == 99
            assert cluster[1].verify(deadline=60.0).verdict == "sound", "both versions hold the same"
        first = cluster[0]
        eventually(lambda: [each.name for each in requested_features(first) if each.enabled] == [feature])
        assert first.propose("limits", ["month", "anna"], deadline=60.0) is True
        rows = cluster[1].query("limits", lambda tables, _: tables.scan("months"), consistency="linearizable")
        assert rows == [(b"anna", b"1")]
