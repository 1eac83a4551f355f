"""Commands that write while they iterate, during a rolling upgrade of real processes of release 0.7."""

from itertools import count

from tests.support.checkout import ROOT
from tests.support.helpers import free_ports


def launch(node, version):
    node.launch(version)
    node.do("equip", free_ports(1)[0], node.release)
    node.do("add_moving_rows")


def test_writing_while_iterating_is_deterministic_in_a_mixed_version_cluster(nodes, installed):
    mx1, mx2, _ = nodes
    groups = map(str, count())

    def call(node, method, *arguments):
        return node.ask("call_object", str(node.path.with_suffix(".sock")), "retries", method, next(groups), *arguments)

    launch(mx1, installed("0.7.0"))
    mx1.do("init")
    mx1.do("open")
    launch(mx2, installed("0.7.0"))
    mx2.do("join", mx1.port, mx1.do("call", "members.invite", mx2.name))
    mx2.do("open")
    mx2.wait_for_voters(2)

    for upgraded in (mx1, mx2):
        # While a member runs 0.7, every node moves some rows twice.
        for node in (mx1, mx2):
            assert call(node, "postpone", 10) == {"value": [1, 2]}
            assert call(node, "add_once")["error"][0] == "machine-failed"
        mx1.do("verify")
        # A killed node takes no final checkpoint, so the new version replays the latest entries.
        assert call(upgraded, "postpone", 5) == {"value": [1, 2]}
        upgraded.children[-1].kill()
        launch(upgraded, ROOT)
        upgraded.do("open")

    for node in (mx1, mx2):
        assert call(node, "postpone", 10) == {"value": [1]}
        assert call(node, "postpone", 300) == {"value": [1]}
        assert call(node, "add_once") == {"value": True}
    mx1.do("verify")
