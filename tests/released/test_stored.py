"""The released version's data directory and backup open whole.

The wall clock of these tests stands where the archive was made, so that leases, triplets and messages in it are alive in any year.
The last test has the real clock: a cluster of one node whose certificate has expired starts, and makes its next one by itself.
"""

from __future__ import annotations

import json
import tarfile
import time
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import LeaseHeld, Node, Rejected
from raftcluster.errors import DataVersion
from raftcluster.machines.greylist.settings import ANY_DELAY
from tests.released.stored import ARCHIVE, MAIL, PRODUCT, PRODUCTION, Counter, read
from tests.support.features import requested_features
from tests.support.helpers import eventually, free_ports

SECONDS = 60.0
LOGS = {"members, log", "audit", "mail log", "events"}
"""They go on when a node starts."""
NOT_IN_BACKUPS = {"node", "config, of this host", "members", "invitations", "mail log", "events"}


@pytest.fixture
def stored(tmp_path: Path) -> Path:
    """The archive's files; the node listens at a port that is free here."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none.
        archive.extractall(tmp_path)
    raftcluster.readdress(tmp_path / "data", listen=("127.0.0.1", free_ports(1)[0]))
    return tmp_path


@pytest.fixture
def expected(stored: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """What a reader must find; the clock goes on from the moment at which the archive was made."""
    content = json.loads((stored / "expected.json").read_text())
    now, now_ns = time.time, time.time_ns
    past_ns = now_ns() - int(content["made"] * 1e9)
    monkeypatch.setattr(time, "time", lambda: now() - past_ns / 1e9)
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() - past_ns)
    state: dict[str, Any] = content["state"]
    assert all(state.values()), "something of everything"
    return state


def opened(path: Path) -> Node:
    return Node.open(path, product=PRODUCT, machines=[Counter()], ready_seconds=SECONDS)


def missing(expected: dict[str, Any], found: dict[str, Any]) -> dict[str, Any]:
    """What was stored and is not found as it was; a log may have more."""
    logs = {name: [row for row in expected[name] if row not in found[name]] for name in LOGS & expected.keys()}
    return {name: rows for name, rows in logs.items() if rows} | {
        name: {"stored": value, "found": found[name]}
        for name, value in expected.items()
        if name not in LOGS and found[name] != value
    }


def check_decisions(node: Node) -> None:
    """What is stored is in force."""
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


def test_a_released_data_directory_opens_whole(stored: Path, expected: dict[str, Any]) -> None:
    with opened(stored / "data") as node:
        assert missing(expected, read(node)) == {}
        check_decisions(node)
    assert raftcluster.scrub(stored / "data", machines=[Counter()]).verdict == "sound"


def test_a_released_lab_cluster_takes_a_short_delay(stored: Path, expected: dict[str, Any]) -> None:
    with opened(stored / "data") as node:
        assert node.greylist.settings().lab
        node.greylist.configure({"delay": 1})
        assert requested_features(node) == []


def test_a_released_production_cluster_takes_a_short_delay(tmp_path: Path) -> None:
    with tarfile.open(PRODUCTION) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none.
        archive.extractall(tmp_path)
    raftcluster.readdress(tmp_path / "data", listen=("127.0.0.1", free_ports(1)[0]))
    with Node.open(tmp_path / "data", ready_seconds=SECONDS) as node:
        assert not node.greylist.settings().lab
        assert [each["deferred"] for each in node.greylist.stats()["nodes"].values()] == [1], "a check was made"
        node.greylist.configure({"delay": 1})
        assert [(each.name, each.enabled) for each in requested_features(node)] == [(ANY_DELAY, True)]
        assert node.greylist.settings().delay == 1


def test_a_released_data_directory_is_refused_without_its_state_machine(stored: Path) -> None:
    with pytest.raises(DataVersion, match="'counter'"):
        Node.open(stored / "data", product=PRODUCT)
    with opened(stored / "data") as node:
        assert node.propose("counter", "apples", deadline=SECONDS) == 3


def test_a_released_backup_is_restored_whole(stored: Path, expected: dict[str, Any]) -> None:
    listen, file = ("127.0.0.1", free_ports(1)[0]), stored / "state.backup"
    raftcluster.restore(stored / "new", file, node="mx1", listen=listen, product=PRODUCT, machines=[Counter()])
    with opened(stored / "new") as node:
        kept = {name: value for name, value in expected.items() if name not in NOT_IN_BACKUPS}
        assert missing(kept, read(node)) == {}
        check_decisions(node)


def test_a_released_data_directory_opens_in_any_year(stored: Path) -> None:
    with opened(stored / "data") as node:
        eventually(lambda: node.certs.show().certificates[0].days_left > 0, SECONDS, "a valid certificate")
        assert node.config.get("antispam/threshold") == 6.5
