"""Commands that count and scan expiring rows, during a rolling upgrade of real processes."""

import random

import pytest

from tests.e2e.member_process import socket_of
from tests.support.checkout import ROOT
from tests.support.helpers import SEED, free_ports


def launch(node, version):
    node.launch(version)
    node.do("equip", free_ports(1)[0], node.release)
    node.do("add_expiring_rows")


@pytest.mark.parametrize("release", [pytest.param("0.8.1", marks=pytest.mark.nightly(part="releases")), "0.9.1"])
def test_old_and_new_nodes_count_and_scan_expiring_rows_alike(nodes, installed, release):
    mx1, mx2, _ = nodes
    draw = random.Random(SEED)

    def use_and_verify():
        for node in draw.choices([mx1, mx2], k=30):
            is_rejected = draw.random() < 0.3
            answer = node.ask("call_object", socket_of(node), "quotas", "use", draw.randrange(2000), is_rejected)
            assert "undone" in answer["error"][1] if is_rejected else answer["value"] > 500
        mx1.do("verify")

    launch(mx1, installed(release))
    mx1.do("init")
    mx1.do("open")
    launch(mx2, installed(release))
    mx2.do("join", mx1.port, mx1.do("call", "members.invite", mx2.name))
    mx2.do("open")
    mx2.wait_for_voters(2)
    use_and_verify()

    for upgraded in (mx1, mx2):
        # A killed node takes no final checkpoint, so the new version replays the latest entries.
        upgraded.children[-1].kill()
        launch(upgraded, ROOT)
        upgraded.do("open")
        use_and_verify()
