"""The data directory and the backup of each released format open whole.

The wall clock of these tests stands where the archive was made, so that the leases, triplets and messages in it are
alive in any year. The last test uses the real clock: a cluster of one node whose certificate has expired starts, and
makes its next certificate by itself.
"""

import json
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import LeaseHeld, Node, Rejected, once
from raftcluster.errors import DataVersion
from raftcluster.internal.host import PRODUCT as OWN_PRODUCT
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from tests.released.archives import state_at_its_time, unpack
from tests.released.releases import having
from tests.released.stored import MAIL, POOL, PRODUCT, REQUEST, Counter, Tally, read
from tests.support.helpers import eventually, free_ports
from tests.support.program import FEATURES

SECONDS = 60.0
LOGS = {"members, log", "audit", "mail log", "mail log, SPF", "events"}
"""They go on when a node starts."""
NOT_IN_BACKUPS = {
    "node",
    "config, of this host",
    "members",
    "invitations",
    "mail log",
    "mail log, SPF",
    "events",
    "backups",
    "backups, with mail",
    "members, preferred",
}


pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", having("stored.tar.xz"))]


@pytest.fixture
def stored(release: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backups").mkdir()  # `stored.BACKUPS`
    return unpack(release, "stored.tar.xz", tmp_path)


@pytest.fixture
def machines(stored: Path) -> list[Counter]:
    """The state machines of the product that wrote the archive."""
    has_tally = Tally.name in json.loads((stored / "expected.json").read_text())["state"]
    return [Counter(), Tally()] if has_tally else [Counter()]


@pytest.fixture
def expected(stored: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    return state_at_its_time(stored, monkeypatch)


def opened(path: Path, machines: list[Counter]) -> Node:
    return Node.open(path, product=PRODUCT, machines=machines, ready_seconds=SECONDS)


def missing(expected: dict[str, Any], found: dict[str, Any]) -> dict[str, Any]:
    """What was stored and is not found as it was; a log may have more, and the library's other features are enabled."""
    later = {*FEATURES} - {*expected.get("features", ())}
    found = found | {"features": [name for name in found["features"] if name not in later]}
    logs = {name: [row for row in expected[name] if row not in found[name]] for name in LOGS & expected.keys()}
    return {name: rows for name, rows in logs.items() if rows} | {
        name: {"stored": value, "found": found[name]}
        for name, value in expected.items()
        if name not in LOGS and found[name] != value
    }


def check_decisions(node: Node, expected: dict[str, Any]) -> None:
    """Assert that the stored data still governs the node's decisions."""
    verdicts = {name: node.greylist.check(**mail, deadline=SECONDS) for name, mail in MAIL.items()}
    assert {name: (each.action, each.reason) for name, each in verdicts.items()} == {
        "passed": ("pass", "known"),
        "deferred": ("defer", "early"),
    }
    listed = node.greylist.check(client="198.51.100.7", sender="x@example.net", recipient="y@example.org")
    assert listed.action == "pass"
    with pytest.raises(Rejected) as refused:
        node.config.set("antispam/threshold", 500.0)
    assert refused.value.code == "invalid-value", "the schema that was registered"
    with pytest.raises(LeaseHeld), node.lease("nightly-scan"):
        pass
    assert node.propose("counter", "apples", deadline=SECONDS) == 3
    if SAFE_DEFAULTS in expected.get("features", ()):
        with once(REQUEST):
            assert node.propose("counter", "plums", deadline=SECONDS) == 1, "the result that was kept"
    stranger = {"sender": "a@other.example", "recipient": "c@example.org"}
    answer = {"sender": "friend@far.example", "recipient": "box@example.org"}
    for feature, mail, reason in (
        ("list-files", {"client": "10.1.3.4", **stranger}, "allowed"),
        ("list-files", {"client": "198.18.0.1", "client_name": "mx7.relay.example", **stranger}, "allowed"),
        ("list-files", {"client": "198.18.0.1", **stranger, "recipient": "sales@example.org"}, "opted-out"),
        ("senders", {"client": "198.18.1.1", "client_name": "out-2.postbote.example", **POOL}, "known"),
        ("senders", {"client": "198.18.2.1", "client_name": "mail.far.example", **answer}, "correspondent"),
    ):
        is_stored = f"raftcluster.greylist-{feature}" in expected.get("features", ())
        assert node.greylist.check(**mail, deadline=SECONDS).reason == (reason if is_stored else "new"), mail


def test_data_directory_from_a_past_release_opens_with_all_data(
    stored: Path, machines: list[Counter], expected: dict[str, Any]
) -> None:
    with opened(stored / "data", machines) as node:
        assert missing(expected, read(node)) == {}
        check_decisions(node, expected)
    assert raftcluster.scrub(stored / "data", machines=machines).verdict == "sound"


def test_short_greylist_delay_can_be_set_after_an_upgrade(release: str, tmp_path: Path) -> None:
    with Node.open(unpack(release, "production.tar.xz", tmp_path) / "data", ready_seconds=SECONDS) as node:
        assert not node.greylist.settings().lab
        assert [each["deferred"] for each in node.greylist.stats()["nodes"].values()] == [1], "a check was made"
        node.greylist.configure({"delay": 1})
        assert node.greylist.settings().delay == 1


def test_node_reports_the_current_version_after_an_upgrade(release: str, tmp_path: Path) -> None:
    with Node.open(unpack(release, "production.tar.xz", tmp_path) / "data", ready_seconds=SECONDS) as node:
        eventually(lambda: node.status()["members"][0]["product"] == OWN_PRODUCT, SECONDS, "the version is reported")


def test_opening_an_old_data_directory_fails_if_a_state_machine_is_missing(
    stored: Path, machines: list[Counter]
) -> None:
    with pytest.raises(DataVersion, match="'counter'"):
        opened(stored / "data", machines[1:])
    with opened(stored / "data", machines) as node:
        assert node.propose("counter", "apples", deadline=SECONDS) == 3


def test_backup_from_a_past_release_restores_all_data(
    stored: Path, machines: list[Counter], expected: dict[str, Any]
) -> None:
    listen, file = ("127.0.0.1", free_ports(1)[0]), stored / "state.backup"
    raftcluster.restore(stored / "new", file, node="mx1", listen=listen, product=PRODUCT, machines=machines)
    with opened(stored / "new", machines) as node:
        kept = {name: value for name, value in expected.items() if name not in NOT_IN_BACKUPS}
        assert missing(kept, read(node)) == {}
        check_decisions(node, expected)


def test_data_directory_from_a_past_release_opens_regardless_of_certificate_age(
    stored: Path, machines: list[Counter]
) -> None:
    with opened(stored / "data", machines) as node:
        eventually(lambda: node.certs.show().certificates[0].days_left > 0, SECONDS, "a valid certificate")
        assert node.config.get("antispam/threshold") == 6.5
