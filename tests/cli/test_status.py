"""The plain output of `status`: what it leaves to --json, and the members' versions."""

from collections.abc import Iterator
from typing import Any

import pytest

import raftcluster
from raftcluster.cli.status import _show_status
from tests.support.clusters import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.fixture(scope="module")
def status(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """The status of a real node in a cluster of two that runs its own product."""
    with Cluster(tmp_path_factory.mktemp("status"), 2, product="gateway/4.2") as cluster:
        yield dict(cluster.nodes[0].status())


def shown(status: Any, capsys: pytest.CaptureFixture[str]) -> list[str]:
    _show_status(status)
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


@pytest.mark.slow
def test_status_shows_the_library_version_next_to_the_product_name(
    status: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    assert sum(line.endswith(f"gateway/4.2 {raftcluster.__version__}") for line in shown(status, capsys)) == 2


@pytest.mark.parametrize(
    ("count", "expected"),
    [
        (0, ["policy asked never"]),
        (3, ["policy asked never", "policy degraded 3", "quarantine missing 3", "mail log dropped 3"]),
    ],
)
def test_status_shows_only_nonzero_counters(
    status: dict[str, Any], capsys: pytest.CaptureFixture[str], count: int, expected: list[str]
) -> None:
    parts = {
        "policy": {"asked_ms": 0, "degraded": count},
        "quarantine": {"missing": count},
        "maillog": status["maillog"] | {"enabled": True, "last": 9, "dropped": count},
    }
    lines = shown(status | parts, capsys)
    assert [line for line in lines if line.startswith(("policy", "quarantine", "mail log"))] == expected


def test_status_shows_that_the_mail_log_is_disabled(status: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    assert "mail log enabled no" in shown(status | {"maillog": status["maillog"] | {"enabled": False}}, capsys)
