"""The mail generated for a site migrated from postgrey matches its database, and gets the intended mix of verdicts."""

from collections import Counter
from pathlib import Path

import pytest

import raftcluster
from benchmarks.support import mail
from benchmarks.throughput import moved_site
from benchmarks.throughput.peers.ours import writing_share
from raftcluster.testing import Cluster
from tests.support.helpers import SEED

pytestmark = pytest.mark.usefixtures("real_nodes")

ORIGINS = 4_000
WHITELIST = "debian.org\n/^smtp\\d+\\.orange\\.fr$/\n205.201.128.0/20\n"
"""These are the entries of Debian's whitelist that the mail meets, apart from those of the providers."""


def write_dump(directory: Path) -> Path:
    """Write the database as `db_dump -p` prints it, so that the test needs no postgrey."""
    rows = "".join(f" {key}\n {value}\n" for _, key, value in moved_site.database_rows())
    (directory / "dump").write_text(f"format=print\nHEADER=END\n{rows}DATA=END\n")
    return directory / "dump"


@pytest.mark.nightly
@pytest.mark.slow
def test_verdict_percentages_match_the_configured_mail_mix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(moved_site, "WAITING_TRIPLETS", 100)
    (tmp_path / "whitelist_clients").write_text(WHITELIST)
    (tmp_path / "options").write_text(f"--delay={mail.DELAY}")
    mail.write_origins(tmp_path / "mail", moved_site.draw_origins(SEED, ORIGINS))
    first_attempts = [raftcluster.Mail(*each) for each in mail.Stream(tmp_path / "mail", "word").take(2 * ORIGINS)[::2]]

    with Cluster(1) as cluster:
        (node,) = cluster
        moved = raftcluster.move_in(node.greylist, "postgrey", write_dump(tmp_path), config=tmp_path / "options")
        reasons = Counter(verdict.reason for verdict in node.greylist.check_many(first_attempts, deadline=30))
        stats = node.greylist.stats()

    assert moved["skipped"] == []
    assert moved["passed"] == moved_site.PASSED_TRIPLETS
    assert moved["allowed_clients"] == moved_site.ALLOWED_CLIENTS
    percentages = {reason: 100 * count / ORIGINS for reason, count in reasons.items()}
    expected = {"provider": 15, "allowed": 5, "client": 10, "known": 18, "inherited": 2, "new": 50}
    assert percentages.keys() == expected.keys()
    assert percentages == pytest.approx(expected, abs=3)
    exempt = reasons["provider"] + reasons["allowed"]
    assert writing_share([stats]) == pytest.approx(1 - exempt / (ORIGINS - reasons["inherited"]))


def test_stats_reported_by_two_nodes_are_counted_only_once() -> None:
    nodes = {"a": {"deferred": 30, "passed": 20}, "b": {"deferred": 20, "passed": 5}}
    stats = [{"nodes": nodes, "exempt": {"provider": 10, "allowed": 5}}, {"nodes": nodes, "exempt": {"provider": 10}}]
    assert writing_share(stats) == 0.75
